package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// This file has the helpers for scenarios. A scenario scripts, step by step, an order of events that random faults
// reach only once in thousands of runs. Package mutants verifies that it fails when the rule under test is removed.

// The nodes and holders by name. Helpers take these indexes.
const (
	n1, n2, n3, n4, n5 = 0, 1, 2, 3, 4
	h1, h2             = 0, 1
)

// Cluster sizes, for runScenario.
const oneNode, twoNodes, threeNodes, fourNodes, fiveNodes = 1, 2, 3, 4, 5

// noSetup leaves a scenario's cluster with its default configuration.
func noSetup(*Cluster) {}

// scenario is a simulated cluster that a test controls. Time is simulated, so a sleep is exact and cheap.
type scenario struct {
	*Cluster
	t      *testing.T
	direct []*workload.Direct // for each node, a client that calls only that node and never retries
}

// runScenario creates a cluster of n nodes, lets setup configure it, starts it, and calls act.
func runScenario(t *testing.T, n int, setup func(*Cluster), act func(*scenario)) {
	t.Helper()
	runScenarioWith(t, Config{Seed: uint64(n), Nodes: n, Holders: 2}, setup, act)
}

// runScenarioWith is runScenario with a configuration, to which it adds the tuning and the directory.
func runScenarioWith(t *testing.T, cfg Config, setup func(*Cluster), act func(*scenario)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		cfg.Tuning, cfg.Dir = raftnet.DefaultTuning(), memdir.New(t)
		c, err := NewCluster(cfg)
		require.NoError(t, err)
		s := &scenario{Cluster: c, t: t}
		defer s.end()
		setup(c)
		s.dialNodes()
		c.StartAll()
		act(s)
	})
}

// dialNodes creates a direct client for each node.
func (s *scenario) dialNodes() {
	s.t.Helper()
	for _, addr := range s.Endpoints() {
		d, err := workload.NewDirect(addr, s.dialFrom(plainClientHost))
		require.NoError(s.t, err)
		s.direct = append(s.direct, d)
	}
}

func (s *scenario) end() {
	for _, d := range s.direct {
		_ = d.Close()
	}
	assert.NoError(s.t, s.Close())
}

// reportViolation fails the test, and names the check that caught the violation. Package mutants parses the
// message.
func (s *scenario) reportViolation(by, format string, args ...any) {
	s.t.Helper()
	s.t.Errorf("caught by %s: %s", by, fmt.Sprintf(format, args...))
}

func withTimeout(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}

// waitUntil polls a condition, and fails the scenario after a minute.
func (s *scenario) waitUntil(what string, holds func() bool) {
	s.t.Helper()
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(5 * time.Millisecond) {
		if holds() {
			return
		}
	}
	s.t.Fatalf("not within a minute: %s", what)
}

// awaitLeader waits for a node that serves a read as the leader, and returns it.
func (s *scenario) awaitLeader() int {
	s.t.Helper()
	return s.awaitLeaderOtherThan()
}

// awaitLeaderOtherThan is like awaitLeader, but ignores the given nodes.
func (s *scenario) awaitLeaderOtherThan(except ...int) int {
	s.t.Helper()
	found := -1
	s.waitUntil("a leader that serves", func() bool {
		for i, m := range s.machines {
			proc := m.running()
			if proc == nil || slices.Contains(except, i) {
				continue
			}
			if _, leads := proc.leading(); leads && s.servesRead(i) {
				found = i
				return true
			}
		}
		return false
	})
	return found
}

// servesRead reports whether node i serves a linearizable read.
func (s *scenario) servesRead(i int) bool {
	ctx, cancel := withTimeout(200 * time.Millisecond)
	defer cancel()
	_, err := s.direct[i].Get(ctx, lease.GetRequest{Key: "probe"})
	return err == nil
}

// acquire sends one request to node i.
func (s *scenario) acquire(i int, key, owner string, ttl time.Duration) (lease.Result, error) {
	ctx, cancel := withTimeout(2 * time.Second)
	defer cancel()
	return s.direct[i].Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner, TTL: ttl})
}

// acquireUntilGranted retries an acquire on node i until it succeeds.
func (s *scenario) acquireUntilGranted(i int, key, owner string, ttl time.Duration) lease.Result {
	s.t.Helper()
	var result lease.Result
	s.waitUntil("a grant of "+key, func() (ok bool) {
		var err error
		result, err = s.acquire(i, key, owner, ttl)
		return err == nil
	})
	return result
}

// acquireInBackground starts an acquire on node i and ignores the result. It returns once all goroutines are blocked.
func (s *scenario) acquireInBackground(i int, key string) {
	s.wg.Go(func() { _, _ = s.acquire(i, key, "sender", time.Second) })
	synctest.Wait()
}

// isolate partitions node i from its peers, but not from clients. heal undoes it.
func (s *scenario) isolate(i int) { s.setPeerLinks(i, faults.LinkState{Cut: true}) }
func (s *scenario) heal(i int)    { s.setPeerLinks(i, faults.LinkState{}) }

func (s *scenario) setPeerLinks(i int, state faults.LinkState) {
	s.setPeerLinksOneWay(i, outbound, state)
	s.setPeerLinksOneWay(i, inbound, state)
}

// direction selects a node's outbound or inbound traffic.
type direction int

const (
	outbound direction = iota
	inbound
)

// setPeerLinksOneWay sets the state of node i's peer links in one direction.
func (s *scenario) setPeerLinksOneWay(i int, d direction, state faults.LinkState) {
	for j := range s.machines {
		switch {
		case j == i:
		case d == outbound:
			s.SetLink(i, j, state)
		default:
			s.SetLink(j, i, state)
		}
	}
}

func (s *scenario) setDisk(i int, state faults.DiskState) { _ = s.SetDisk(i, state) }

// awaitEpoch waits until node i's own state has the key at an epoch.
func (s *scenario) awaitEpoch(i int, key string, epoch uint64) {
	s.t.Helper()
	s.waitUntil(fmt.Sprintf("%s has epoch %d of %s", nodeName(i), epoch, key), func() bool {
		ctx, cancel := withTimeout(100 * time.Millisecond)
		defer cancel()
		result, err := s.direct[i].Get(ctx, lease.GetRequest{Key: key, Consistency: lease.Stale})
		return err == nil && result.Record.Epoch >= epoch
	})
}

// newHolder returns holder i and a function that closes it.
func (s *scenario) newHolder(i int, ttl time.Duration) (h *holder.Holder, cleanup func()) {
	s.t.Helper()
	return s.newHolderWith(i, holder.Config{TTL: ttl})
}

// newHolderWith is newHolder with more settings.
func (s *scenario) newHolderWith(i int, config holder.Config) (h *holder.Holder, cleanup func()) {
	s.t.Helper()
	client, err := client.Dial(s.Endpoints(), client.WithDialer(s.dialFrom(holderHost(i))))
	require.NoError(s.t, err)
	config.Owner, config.Clock = fmt.Sprintf("h%d", i+1), s.holders[i].clock
	h, err = holder.New(client, config)
	if err != nil {
		s.t.Fatal(errors.Join(err, client.Close()))
	}
	return h, func() {
		h.Close()
		_ = client.Close()
	}
}

// setLinksToHolder sets the state of the links to holder i, and setLinksFromHolder of the links from it.
func (s *scenario) setLinksToHolder(i int, state faults.LinkState) {
	for n := range s.machines {
		s.network.set(route{host(n), holderHost(i)}, state)
	}
}

func (s *scenario) setLinksFromHolder(i int, state faults.LinkState) {
	for n := range s.machines {
		s.network.set(route{holderHost(i), host(n)}, state)
	}
}

// initialMembers bootstraps the cluster with the first n nodes. The others request to join.
func initialMembers(n int) func(*Cluster) {
	return func(c *Cluster) {
		for i, m := range c.machines {
			m.config.Cluster = m.config.Cluster[:n]
			if i >= n {
				m.config.Cluster, m.config.Join = nil, []string{peerAddr(n1)}
			}
		}
	}
}

// call runs do with a timeout and a new client of the endpoints, which default to all nodes.
func (s *scenario) call(do func(context.Context, *client.Client) error, endpoints ...string) error {
	c, err := s.Client(endpoints...)
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := withTimeout(5 * time.Second)
	defer cancel()
	return do(ctx, c)
}

// tryChangeMember requests a membership change once.
func (s *scenario) tryChangeMember(action lease.MemberAction, i int, endpoints ...string) error {
	return s.call(func(ctx context.Context, c *client.Client) error {
		return c.ChangeMember(ctx, lease.MemberChange{Action: action, ID: nodeName(i)})
	}, endpoints...)
}

// changeMember retries a membership change until it succeeds.
func (s *scenario) changeMember(action lease.MemberAction, i int, endpoints ...string) {
	s.t.Helper()
	s.waitUntil(string(action)+" "+nodeName(i), func() bool {
		err := s.tryChangeMember(action, i, endpoints...)
		if err != nil {
			time.Sleep(200 * time.Millisecond)
		}
		return err == nil
	})
}

// checkRejected checks that a membership change is rejected with the given problem.
func (s *scenario) checkRejected(action lease.MemberAction, i int, problem string) {
	s.t.Helper()
	err := s.tryChangeMember(action, i, apiAddr(s.awaitLeader()))
	if rejection, ok := errors.AsType[*lease.MemberError](err); !ok || !strings.Contains(rejection.Problem, problem) {
		s.reportViolation("an invalid membership change", "%s %s: got %v, want %q", action, nodeName(i), err, problem)
	}
}

// status returns the cluster status from node i.
func (s *scenario) status(i int) (status client.Status) {
	s.t.Helper()
	s.waitUntil("the status of "+nodeName(i), func() bool {
		return s.call(func(ctx context.Context, c *client.Client) (err error) {
			status, err = c.Status(ctx)
			return err
		}, apiAddr(i)) == nil
	})
	return status
}

// checkVoters fails the scenario unless the leader has exactly these voters.
func (s *scenario) checkVoters(want ...string) {
	s.t.Helper()
	var got []string
	for _, m := range s.status(s.awaitLeader()).Members {
		if m.Role != "learner" {
			got = append(got, m.ID)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		s.t.Errorf("the voters are %v, want %v", got, want)
	}
}

// restart kills node i, applies change, restarts it, and gives it 3 s to contact its peers.
func (s *scenario) restart(i int, change func(*machine)) {
	_ = s.Kill(i)
	s.mu.Lock()
	change(s.machines[i])
	s.mu.Unlock()
	_ = s.Start(i)
	time.Sleep(3 * time.Second)
}

// exitsAsRemoved restarts node i with its old data, and reports whether it exits because it was removed from the
// cluster. The simulator sets m.removed at such an exit, and would then wipe the directory at the next start. So the
// flag is cleared before the start, and read afterward.
func (s *scenario) exitsAsRemoved(i int) bool {
	s.restart(i, func(m *machine) { m.removed = false })
	time.Sleep(5 * time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.machines[i].removed
}

// tracked is a scenario that records its grants.
type tracked struct {
	*scenario
	client *client.Client
	epochs map[string]uint64 // the highest epoch of each key
	held   []*holder.Lease
}

// track waits until the cluster has a leader, and wraps s in a tracked. The caller must call closeClient.
func track(s *scenario) (k *tracked, closeClient func()) {
	s.t.Helper()
	s.awaitLeader()
	c, err := s.Client()
	require.NoError(s.t, err)
	return &tracked{scenario: s, client: c, epochs: map[string]uint64{}}, func() { _ = c.Close() }
}

// acquireAndRelease acquires and releases key n times. The attributes are padded, so that few keys make a large state.
func (k *tracked) acquireAndRelease(key string, n int) {
	k.t.Helper()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	for range n {
		a, err := k.client.Acquire(ctx, lease.AcquireRequest{
			Key:        key,
			Owner:      "o",
			TTL:        time.Minute,
			Attributes: map[string]string{"padding": strings.Repeat("x", 4000)},
		})
		require.NoError(k.t, err)
		_, err = k.client.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: a.Record.Epoch})
		require.NoError(k.t, err)
		k.epochs[key] = a.Record.Epoch
	}
}

// hold acquires key with h, which keeps renewing it, and adds the lease to k.held.
func (k *tracked) hold(h *holder.Holder, key string) {
	k.t.Helper()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	l, err := h.Acquire(ctx, key)
	require.NoError(k.t, err)
	k.held = append(k.held, l)
	k.epochs[key] = l.Epoch()
}
