package crashtest_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/lease"
)

// Two identities share a cluster. The "flooder" is a child process (flooder_test.go) that sends requests as fast as it
// can. The "victim", whose identity is "client", holds short leases, and must not lose any.

var (
	floodTime    = flag.Duration("flood", 0, "duration of each flood; 0 skips the floods")
	baselineTime = flag.Duration("flood-baseline", 0, "how long to measure the victim's latency before each flood")
)

const (
	victimHolders, victimLeases = 10, 200
	floodPolicy                 = `rules:
  - {identities: [client], permissions: [hold, read], keys: ["victim/*", probe]}
  - {identities: [client], permissions: [admin, metrics], keys: ["*"]}
  - {identities: [flooder], permissions: [hold, read], keys: ["flooder/*"]}
`
	// rss is the resident memory of a node without mapped files.
	rss = "rss"
)

// victimTTL returns the TTL of the victim's leases. With 3 s, a renewal may take 1.4 s, and on two cores the slowest
// take nearly that. So the short floods of "make test-full", which must pass on a slow machine, allow twice as long.
func victimTTL() time.Duration {
	if *floodTime < 10*time.Second {
		return 6 * time.Second
	}
	return 3 * time.Second
}

// flood is one scenario: the kind of request that the flooder sends, the nodes' memory budget for calls (--calls-mib),
// how long the flood lasts, and the TTL of the victim's leases.
type flood struct {
	kind          string
	callsMiB      int
	duration, ttl time.Duration
	quotas        string // appended to the policy
}

// memoryMiB returns the memory that a node may use: the budget for calls, 200 MiB for watchers and the log, 128 MiB for
// unread responses, and 3 × 64 MiB for batches. docs/reference/limits.md lists the buffers.
func (f flood) memoryMiB() int { return f.callsMiB + 200 + 128 + 3*64 }

// memoryLimits returns the limits of docs/reference/limits.md in MiB, by gauge.
func (f flood) memoryLimits() map[string]int {
	return map[string]int{
		"leasenode_call_bytes":               f.callsMiB,
		"leasenode_proposal_queue_bytes":     64,
		"leasenode_watch_send_pending_bytes": 64,
		"leasenode_unread_response_bytes":    128,
		rss:                                  f.memoryMiB(),
	}
}

// TestFloodFencesNoOtherIdentity floods all nodes as one identity, while another
// identity at the same address holds short leases.
func TestFloodFencesNoOtherIdentity(t *testing.T) {
	if *floodTime == 0 {
		t.Skip("a flood starves other tests: make test-flood runs it alone")
	}
	for _, kind := range []string{"acquire", "wait", "renew", "batch", "list", "history", "watch", "connect"} {
		t.Run(kind, func(t *testing.T) {
			testFlood(t, flood{kind: kind, callsMiB: 128, duration: *floodTime, ttl: victimTTL()})
		})
	}
	t.Run("quota", func(t *testing.T) {
		const quotas = "quotas: [{identities: [flooder], requests_per_second: 10, burst: 2000}]"
		testFlood(t, flood{kind: "history", callsMiB: 128, duration: *floodTime, ttl: victimTTL(), quotas: quotas})
	})
	// The default budget admits far more waiting acquires, which take several seconds to build up.
	t.Run("backlog", func(t *testing.T) {
		testFlood(t, flood{kind: "wait", callsMiB: 1024, duration: max(*floodTime, 10*time.Second), ttl: victimTTL()})
	})
}

// testFlood floods a cluster from an authenticated client. The nodes must stay within their memory
// limits and serve a client that connects late in the flood, and no holder may be fenced.
func testFlood(t *testing.T, f flood) {
	c := startSharedCluster(t, f, floodPolicy+f.quotas, "--client-connections", fmt.Sprint(addressConns))
	holders := c.holdLeases()
	probe := c.latencyProbe()
	if *baselineTime > 0 {
		t.Logf("without the flood: %s", probe(*baselineTime))
	}
	stop := c.startFlood(floodSpec{Kind: f.kind})
	var measured sync.WaitGroup
	defer measured.Wait()
	measured.Go(func() { t.Logf("with the flood: %s", probe(f.duration)) })

	// A new client connects after three quarters of the flood.
	peaks := map[string]int{}
	c.sampleMemory(peaks, f.duration*3/4)
	newClient := c.Dial()
	measured.Go(func() { checkServed(t, newClient) })
	c.sampleMemory(peaks, f.duration/4)
	measured.Wait()
	results := stop()
	t.Logf("the flooder's results: %v; peak MiB: %v", results, peaks)
	// Check that there was a flood. A node may serve it so slowly that no response is complete yet, so memory in use by
	// calls counts as evidence too.
	noSignOfFlood := len(results) == 0 && peaks["leasenode_call_bytes"] < f.callsMiB/16
	rejectedEarly := results["InvalidArgument"] + results["Unauthenticated"] + results["PermissionDenied"]
	if noSignOfFlood || rejectedEarly > 0 {
		t.Error("the flood did not reach the handlers")
	}
	for name, limit := range f.memoryLimits() {
		if peaks[name] > limit {
			t.Errorf("%s reached %d MiB, limit %d MiB", name, peaks[name], limit)
		}
	}
	for _, h := range holders {
		if s := h.Stats(); s.Fenced+s.Lost > 0 {
			t.Fatalf("a holder was fenced: %+v", s)
		}
	}
}

// sharedCluster has TLS and a policy. Its Dial returns clients of the victim.
type sharedCluster struct {
	*cluster
	flood   flood
	certDir string
	http    *http.Client
}

// startSharedCluster starts three nodes with TLS and the policy, and issues the flooder's
// certificate.
func startSharedCluster(t *testing.T, f flood, policy string, flags ...string) sharedCluster {
	t.Helper()
	c := newCluster(t, 3)
	c.enableMetrics()
	t.Setenv("GOMEMLIMIT", fmt.Sprint(f.memoryMiB()*9/10, "MiB")) // as in a container with that limit
	a := c.newAuthority()
	config, err := tlsConfig(a.dir, "client")
	require.NoError(t, err)
	require.NoError(t, certs.Issue(a.dir, certs.Request{Name: "flooder"}, time.Now()))
	require.NoError(t, os.WriteFile(a.path("policy.yaml"), []byte(policy), 0o600))
	c.Options = a.options()
	c.Flags = func(node int) []string {
		return slices.Concat(a.flags(c.Nodes[node].ID), []string{
			"--policy", a.path("policy.yaml"),
			"--calls-mib", fmt.Sprint(f.callsMiB),
		}, flags)
	}
	c.StartAll()
	c.AwaitServing()
	transport := &http.Transport{TLSClientConfig: config, DisableCompression: true}
	scraper := &http.Client{Transport: transport, Timeout: time.Minute}
	return sharedCluster{cluster: c, flood: f, certDir: a.dir, http: scraper}
}

// startFlood returns when the flood begins. stop returns the flooder's results by gRPC code.
func (c sharedCluster) startFlood(f floodSpec) (stop func() map[string]int) {
	c.T.Helper()
	cmd := exec.Command(os.Args[0])
	f.CertDir = c.certDir
	f.Nodes = c.Nodes
	spec, err := json.Marshal(f)
	require.NoError(c.T, err)
	out, err := os.Create(filepath.Join(c.T.TempDir(), "results"))
	require.NoError(c.T, err)
	// One processor: the flooder competes with the nodes for this machine.
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "GOMEMLIMIT=off", floodEnv+"="+string(spec))
	cmd.Stdout = out
	cmd.Stderr = os.Stderr
	_, err = cmd.StdinPipe() // the flooder exits when its input ends
	require.NoError(c.T, err)
	require.NoError(c.T, cmd.Start())
	require.NoError(c.T, out.Close())
	kill := sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	c.T.Cleanup(kill)
	lines := func() []string {
		text, err := os.ReadFile(out.Name())
		require.NoError(c.T, err)
		return strings.Fields(string(text))
	}
	c.Eventually("the flood starts", func(context.Context) bool { return len(lines()) > 0 })
	return func() map[string]int {
		kill()
		if cmd.ProcessState.Exited() { // false if it was the kill that ended it
			c.T.Error("the flooder exited early")
		}
		results := map[string]int{}
		for _, code := range lines()[1:] { // the first line is "started"
			results[code]++
		}
		return results
	}
}

// holdLeases acquires the leases that must survive the flood, and returns their holders.
func (c sharedCluster) holdLeases() (holders []*holder.Holder) {
	c.T.Helper()
	for i := range victimHolders {
		h, err := holder.New(c.Dial(), holder.Config{
			Owner:  fmt.Sprint("replica-", i),
			TTL:    c.flood.ttl,
			Logger: slog.New(slog.DiscardHandler),
		})
		require.NoError(c.T, err)
		c.T.Cleanup(h.Close)
		holders = append(holders, h)
	}
	var acquired sync.WaitGroup
	for i := range victimLeases {
		acquired.Go(func() {
			_, err := holders[i%victimHolders].Await(c.T.Context(), fmt.Sprint("victim/", i))
			assert.NoError(c.T, err)
		})
	}
	acquired.Wait()
	return holders
}

// latencyProbe returns a function that renews a lease 100 times a second and summarizes the latency.
// Renewals do not wait for each other and are timed from when they were due, so stalls count in full.
func (c sharedCluster) latencyProbe() func(time.Duration) string {
	c.T.Helper()
	const key, owner, interval = "victim/latency", "probe", 10 * time.Millisecond
	store := c.Dial()
	granted, err := store.Acquire(c.T.Context(), lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Hour})
	require.NoError(c.T, err)
	return func(d time.Duration) string {
		ctx, cancel := context.WithTimeout(c.T.Context(), d+c.flood.ttl)
		defer cancel()
		began := time.Now()
		took := make([]time.Duration, d/interval)
		errs := make([]error, d/interval)
		var renewed sync.WaitGroup
		for i := range took {
			due := began.Add(time.Duration(i) * interval)
			time.Sleep(time.Until(due))
			renewed.Go(func() {
				_, errs[i] = store.Renew(ctx, lease.RenewRequest{
					Key:   key,
					Owner: owner,
					Epoch: granted.Record.Epoch,
					TTL:   time.Hour,
				})
				took[i] = time.Since(due).Round(100 * time.Microsecond)
			})
		}
		renewed.Wait()
		if err := cmp.Or(errs...); err != nil {
			c.T.Errorf("a renewal of the victim failed: %v", err)
		}
		slowestAt := time.Duration(slices.Index(took, slices.Max(took))) * interval
		slices.Sort(took)
		return fmt.Sprintf("p50 %v, p99 %v, slowest %v at %v",
			took[len(took)/2], took[len(took)*99/100], took[len(took)-1], slowestAt)
	}
}

// checkServed checks that a new client of the victim can connect, acquire, read and watch.
func checkServed(t *testing.T, store *client.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*victimTTL())
	defer cancel()
	began := time.Now()
	_, err := store.Acquire(ctx, lease.AcquireRequest{Key: "victim/new", Owner: "new", TTL: victimTTL(), Wait: victimTTL()})
	_, listErr := store.List(ctx, lease.ListRequest{Prefix: "victim/"})
	_, historyErr := store.History(ctx, lease.HistoryRequest{Key: "victim/new"})
	var watchErr error
	// Wait only for the first update.
	for _, watchErr = range store.Watch(ctx, lease.WatchRequest{Prefix: "victim/", Sync: true}) {
		break
	}
	if err := errors.Join(err, listErr, historyErr, watchErr); err != nil {
		t.Errorf("a request by a new client of the victim failed: %v", err)
	}
	t.Logf("a new client took %v", time.Since(began).Round(time.Millisecond))
}

// sampleMemory raises peaks to the highest values in MiB that any node shows during d.
func (c sharedCluster) sampleMemory(peaks map[string]int, d time.Duration) {
	c.T.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(min(250*time.Millisecond, time.Until(end))) {
		for i, n := range c.Nodes {
			values := c.scrape(n.MetricsAddr)
			values[rss] = float64(anonRSSKiB(c.T, c.Run(i).PID()) << 10)
			for name := range c.flood.memoryLimits() {
				value, ok := values[name]
				if !ok {
					c.T.Fatalf("%s has no metric %s", n.ID, name)
				}
				peaks[name] = max(peaks[name], int(math.Ceil(value/(1<<20))))
			}
		}
	}
}

func (c sharedCluster) scrape(addr string) map[string]float64 {
	c.T.Helper()
	resp, err := c.http.Get("https://" + addr + "/metrics")
	require.NoError(c.T, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(c.T, err)
	values := map[string]float64{}
	for line := range strings.SplitSeq(string(body), "\n") {
		name, text, _ := strings.Cut(line, " ")
		if value, err := strconv.ParseFloat(text, 64); err == nil {
			values[name] = value
		}
	}
	return values
}
