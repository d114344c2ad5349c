package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy"
)

// These tests run replicas of a small HTTP service as processes, on a real cluster. Any replica accepts a request, and
// forwards it to the tenant's owner. The test is both the client and the load balancer.

const (
	routedVariable = "E2E_ROUTED_ADDR"
	routedTenants  = 1000
	maxReplicas    = 5
)

// routedReplica is the main function of a replica. Its application counts the requests of each tenant and epoch. It
// never checks a lease, so only the proxy keeps a former owner from responding.
//
// The response "4711 2 7 1000" means that process 4711 owns the tenant at epoch 2, and that this was the seventh
// request in that epoch, with a body of 1000 bytes. /partition cuts the replica off from the cluster until /heal.
func routedReplica(endpoints, addr string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	c, err := client.Dial(strings.Split(endpoints, ","))
	if err != nil {
		return err
	}
	defer c.Close()
	store := leasetest.NewFaulty(c)
	mux := http.NewServeMux()
	mux.HandleFunc("/partition", func(http.ResponseWriter, *http.Request) { store.Hang() })
	mux.HandleFunc("/heal", func(http.ResponseWriter, *http.Request) { store.Heal() })
	var counts sync.Map
	mux.HandleFunc("/tenants/", func(w http.ResponseWriter, r *http.Request) {
		size, _ := io.Copy(io.Discard, r.Body)
		epoch := r.Header.Get("Leasenode-Epoch")
		count, _ := counts.LoadOrStore([2]string{r.URL.Path, epoch}, new(atomic.Int64))
		fmt.Fprintln(w, os.Getpid(), epoch, count.(*atomic.Int64).Add(1), size)
	})
	application := httptest.NewServer(mux)
	defer application.Close()

	config := proxy.DefaultConfig()
	config.Service = "tenants"
	config.Listen = addr
	config.Upstream = application.Listener.Addr().String()
	config.Keys = []string{"/tenants/{key}/"}
	config.Keyless = []string{"/partition", "/heal"}
	config.ShutdownDelay = 0
	config.TTL = 8 * time.Second // so that a busy machine fences nobody
	config.Log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	return proxy.Run(ctx, store, config)
}

// fleet is routed replicas behind a load balancer, with a check of every response.
type fleet struct {
	*cluster
	web          *http.Client
	addrs        [maxReplicas]string
	processes    [maxReplicas]*exec.Cmd    // nil unless running
	outOfService [maxReplicas]sync.RWMutex // write-locked while the replica gets no load
	// The load balancer picks one of the first entryReplicas replicas, or the next one that is in service.
	entryReplicas int
	faulty        atomic.Bool  // replicas are killed or fenced, which fails their requests in progress
	served        atomic.Int64 // successful responses
	unknown       atomic.Int64 // responses with 502, whose request may have been executed

	mu     sync.Mutex
	latest [routedTenants]int // the highest epoch in each tenant's responses
	grants map[grantID]grant
}

type grantID struct{ tenant, epoch int }

// grant is what the responses have shown about one epoch of one tenant.
type grant struct {
	pid       int // of the replica that served it
	responses int // as counted by the client
	executed  int // requests, as counted by the replica
}

// startFleet starts a cluster and three replicas, and sends a first request for every tenant.
func startFleet(t *testing.T) *fleet {
	testsize.Full(t, "takes up to 45 s")
	f := &fleet{
		cluster:       startCluster(t),
		entryReplicas: 3,
		grants:        map[grantID]grant{},
		web:           &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}},
	}
	t.Cleanup(f.web.CloseIdleConnections)
	for i := range f.addrs {
		f.addrs[i] = f.FreeAddr()
		f.outOfService[i].Lock()
	}
	for i := range 3 {
		f.startReplica(i)
	}
	f.forEachTenant(func(tenant int) { f.send(tenant) })
	return f
}

// startReplica runs this test binary as replica i, and then lets requests reach it.
func (f *fleet) startReplica(i int) {
	cmd := exec.CommandContext(f.T.Context(), os.Args[0])
	cmd.Env = append(os.Environ(), endpointsVariable+"="+strings.Join(f.Endpoints(), ","),
		routedVariable+"="+f.addrs[i])
	cmd.Stderr = f.T.Output()
	require.NoError(f.T, cmd.Start())
	f.T.Cleanup(func() { _ = cmd.Wait() })
	f.processes[i] = cmd
	// There is nothing to heal: this only waits until the replica responds.
	f.control(i, "/heal")
	f.outOfService[i].Unlock()
}

func (f *fleet) stopReplica(i int, s syscall.Signal) error {
	f.outOfService[i].Lock()
	cmd := f.processes[i]
	f.processes[i] = nil
	return errors.Join(cmd.Process.Signal(s), cmd.Wait())
}

// control calls /partition or /heal on replica i.
func (f *fleet) control(i int, path string) {
	f.Eventually("the replica responds", func(ctx context.Context) bool {
		request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+f.addrs[i]+path, nil)
		response, err := f.web.Do(request)
		return err == nil && response.Body.Close() == nil
	})
}

// send sends one request through the load balancer, which never retries.
func (f *fleet) send(tenant int) (pid int) {
	i := rand.N(f.entryReplicas)
	for !f.outOfService[i].TryRLock() {
		i = (i + 1) % maxReplicas
	}
	defer f.outOfService[i].RUnlock()
	return f.post(f.addrs[i], tenant)
}

// post returns the process that served the request, or 0.
func (f *fleet) post(addr string, tenant int) (pid int) {
	f.mu.Lock()
	minEpoch := f.latest[tenant] // the response must not be from an older epoch
	f.mu.Unlock()
	// The largest body exceeds the 64 KiB that a forwarding replica keeps in memory.
	size := []int{0, 10, 1000, 70_000}[rand.N(4)]
	url := fmt.Sprintf("http://%s/tenants/%d", addr, tenant)
	body := strings.NewReader(strings.Repeat("x", size))
	request, _ := http.NewRequestWithContext(f.T.Context(), http.MethodPost, url, body)
	response, err := f.web.Do(request)
	if err != nil {
		f.T.Error(err)
		return 0
	}
	defer response.Body.Close()
	var epoch, number, received int
	_, err = fmt.Fscanln(response.Body, &pid, &epoch, &number, &received)
	switch {
	case response.StatusCode == http.StatusBadGateway && f.faulty.Load():
		f.unknown.Add(1)
		return 0
	case response.StatusCode == http.StatusServiceUnavailable && f.faulty.Load():
		return 0 // it was fenced just before it was sent, or its replica has stepped aside
	case err != nil || received != size:
		f.T.Errorf("POST for tenant %d = %s, %d of %d bytes, %v, want the whole body received",
			tenant, response.Status, received, size, err)
		return 0
	}
	assert.GreaterOrEqual(f.T, epoch, minEpoch, "tenant %d: process %d served an outdated epoch", tenant, pid)
	f.recordResponse(grantID{tenant: tenant, epoch: epoch}, pid, number)
	return pid
}

// recordResponse counts a response with the given request number, and checks that only one process serves the grant.
func (f *fleet) recordResponse(id grantID, pid, number int) {
	f.served.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	g := f.grants[id]
	if g.pid != 0 && g.pid != pid {
		f.T.Errorf("tenant %d: process %d served epoch %d of process %d", id.tenant, pid, id.epoch, g.pid)
	}
	f.latest[id.tenant] = max(f.latest[id.tenant], id.epoch)
	f.grants[id] = grant{pid: pid, responses: g.responses + 1, executed: max(g.executed, number)}
}

// forEachTenant visits every tenant.
func (f *fleet) forEachTenant(visit func(tenant int)) {
	const workers = 25
	var all sync.WaitGroup
	for w := range workers {
		all.Go(func() {
			for tenant := w; tenant < routedTenants && !f.T.Failed(); tenant += workers {
				visit(tenant)
			}
		})
	}
	all.Wait()
}

// underLoad sends requests for the tenants in turn while faults runs.
func (f *fleet) underLoad(faults func()) {
	var all sync.WaitGroup
	var done atomic.Bool
	var sent atomic.Int64
	defer all.Wait()
	defer done.Store(true)
	for range 8 {
		all.Go(func() {
			for !done.Load() && !f.T.Failed() {
				f.send(int(sent.Add(1) % routedTenants))
			}
		})
	}
	faults()
	f.forEachTenant(func(tenant int) { f.send(tenant) })
}

// wantTakeovers checks that the faults have really moved tenants. Every grant after a tenant's first is a takeover.
func (f *fleet) wantTakeovers(atLeast int) {
	takeovers := len(f.grants) - routedTenants
	f.T.Logf("%d requests served, %d with an unknown outcome, %d takeovers",
		f.served.Load(), f.unknown.Load(), takeovers)
	if takeovers < atLeast {
		f.T.Errorf("want at least %d takeovers, got %d", atLeast, takeovers)
	}
}

// placement returns the number of tenants of each running replica, and the number of grants so far.
func (f *fleet) placement() (loads []int, grants int) {
	byAddress := map[string]int{}
	request := lease.ListRequest{Prefix: "tenants/", PageSize: lease.MaxPageSize}
	for {
		page, err := f.client.List(f.timeoutContext(), request)
		require.NoError(f.T, err)
		for _, r := range page.Results {
			// Epochs count from 1, so a key's epoch is its number of grants.
			grants += int(r.Record.Epoch)
			if r.Remaining > 0 {
				byAddress[r.Record.Attributes[ondemand.AddressAttribute]]++
			}
		}
		request.PageToken = page.NextPageToken
		if request.PageToken == "" {
			break
		}
	}
	for i, process := range f.processes {
		if process != nil {
			loads = append(loads, byAddress["http://"+f.addrs[i]])
		}
	}
	return loads, grants
}

func sum(values []int) (total int) {
	for _, v := range values {
		total += v
	}
	return total
}

// settle makes a change, and waits until the replicas are balanced and no key moves any more. It returns
// the number of moves.
func (f *fleet) settle(name string, change func()) int {
	const quietTime = 4 * time.Second // longer than an imbalance lasts before keys move
	loads, before := f.placement()
	change()
	began := time.Now()
	grants := before
	var skewed, moved time.Duration // when, after began, the last imbalance and the last move were seen
	// Poll until quietTime has passed without a move, an unowned tenant, or a replica 20 % off the mean.
	for tick := time.Tick(500 * time.Millisecond); time.Since(began) < max(skewed, moved)+quietTime; <-tick {
		previous := grants
		loads, grants = f.placement()
		if grants != previous || sum(loads) < routedTenants {
			moved = time.Since(began)
		}
		mean := routedTenants / len(loads)
		deviation := max(slices.Max(loads)-mean, mean-slices.Min(loads))
		if deviation > mean/5 {
			skewed = time.Since(began)
		}
		require.Less(f.T, skewed, 30*time.Second, "%s: %v is not within 20 %% of the mean", name, loads)
		require.Less(f.T, moved, waitTimeout, "%s: keys keep moving", name)
	}
	f.T.Logf("%s: within 20 %% of the mean after %.1f s; %v after %d moves and %.1f s",
		name, skewed.Seconds(), loads, grants-before, moved.Seconds())
	return grants - before
}

// Except in the rolling restart, all requests enter through one replica, which is the harder case.
func TestRoutingStaysBalancedAndLosesNoRequest(t *testing.T) {
	f := startFleet(t)
	f.underLoad(func() {
		f.settle("rolling restart", func() {
			for i := range 3 {
				assert.NoError(t, f.stopReplica(i, syscall.SIGTERM))
				f.startReplica(i)
			}
		})
	})
	f.entryReplicas = 1
	f.underLoad(func() {
		moves := f.settle("scaling from 3 to 5", func() {
			f.startReplica(3)
			f.startReplica(4)
		})
		const minMoves = routedTenants * 2 / 5 // the share of the two new replicas
		assert.LessOrEqual(t, moves, minMoves*3/2, "moves")
	})

	// Nothing has crashed so far, so each request was executed exactly once.
	for id, g := range f.grants {
		assert.Equal(t, g.responses, g.executed, "executions for tenant %d, epoch %d", id.tenant, id.epoch)
	}
	f.faulty.Store(true)
	f.underLoad(func() { f.settle("crash", func() { _ = f.stopReplica(1, syscall.SIGKILL) }) })
	f.wantTakeovers(routedTenants)
}

// Replica 0 is cut off from the cluster until all its tenants have moved. Then the other two are killed in turn.
// post checks throughout that epochs never go back, and that each has one owner.
func TestRoutingKeepsOneOwnerThroughKillsAndPartitions(t *testing.T) {
	f := startFleet(t)
	f.underLoad(func() {
		f.outOfService[0].Lock()
		f.faulty.Store(true)
		f.control(0, "/partition")
		ctx := f.timeoutContext()
		f.forEachTenant(func(tenant int) {
			for pid := 0; pid == 0 || pid == f.processes[0].Process.Pid; pid = f.send(tenant) {
				if ctx.Err() != nil {
					t.Errorf("tenant %d is still served by the partitioned replica", tenant)
					return
				}
			}
		})
		f.control(0, "/heal")
		f.outOfService[0].Unlock()
		for i := 1; i < 3; i++ {
			_ = f.stopReplica(i, syscall.SIGKILL)
			f.startReplica(i) // at the address in its predecessor's leases
		}
	})
	f.wantTakeovers(routedTenants / 2)
}
