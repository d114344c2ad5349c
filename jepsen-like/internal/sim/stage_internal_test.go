package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// Scenarios construct, step by step, interleavings that random schedules reach once in thousands of runs.
// Package mutants verifies that they fail when the rule under test is removed.

// scenario is a simulated cluster that a test controls.
type scenario struct {
	*Cluster
	t      *testing.T
	direct []*workload.Direct
}

// runScenario starts a cluster of n nodes and calls act. If change is set, it configures the cluster first.
func runScenario(t *testing.T, n int, change func(*Cluster), act func(*scenario)) {
	t.Helper()
	runScenarioOn(t, storage.LogBolt, n, change, act)
}

// runScenarioOn is runScenario with the given log store.
func runScenarioOn(t *testing.T, log storage.LogKind, n int, change func(*Cluster), act func(*scenario)) {
	t.Helper()
	runScenarioWith(t, Config{Seed: uint64(n), Nodes: n, Log: log, Holders: 2}, change, act)
}

// runScenarioWith is runScenario with a configuration, to which it adds the tuning and the directory.
func runScenarioWith(t *testing.T, cfg Config, change func(*Cluster), act func(*scenario)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		cfg.Tuning, cfg.Dir = raftnet.DefaultTuning(), memdir.New(t)
		c, err := NewCluster(cfg)
		require.NoError(t, err)
		s := &scenario{Cluster: c, t: t}
		defer s.end()
		if change != nil {
			change(c)
		}
		s.dialNodes()
		c.StartAll()
		act(s)
	})
}

// dialNodes creates a direct client for each node.
func (s *scenario) dialNodes() {
	s.t.Helper()
	for _, addr := range s.Endpoints() {
		d, err := workload.NewDirect(addr, s.dialFrom(outside))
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

// caught fails the test in the format that package mutants parses.
func (s *scenario) caught(by, format string, args ...any) {
	s.t.Helper()
	s.t.Errorf("caught by %s: %s", by, fmt.Sprintf(format, args...))
}

func withTimeout(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}

// until polls a condition, and fails the scenario after a minute.
func (s *scenario) until(what string, holds func() bool) {
	s.t.Helper()
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(5 * time.Millisecond) {
		if holds() {
			return
		}
	}
	s.t.Fatalf("not within a minute: %s", what)
}

// leader waits for a node, other than those given, that serves a read as the leader.
func (s *scenario) leader(except ...int) int {
	s.t.Helper()
	found := -1
	s.until("a leader that serves", func() bool {
		for i, m := range s.machines {
			proc := m.running()
			if proc == nil || slices.Contains(except, i) {
				continue
			}
			if _, leads := proc.leading(); leads && s.reads(i) {
				found = i
				return true
			}
		}
		return false
	})
	return found
}

// reads reports whether node i serves a linearizable read.
func (s *scenario) reads(i int) bool {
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

// granted retries an acquire on node i until it succeeds.
func (s *scenario) granted(i int, key, owner string, ttl time.Duration) lease.Result {
	s.t.Helper()
	var result lease.Result
	s.until("a grant of "+key, func() (ok bool) {
		var err error
		result, err = s.acquire(i, key, owner, ttl)
		return err == nil
	})
	return result
}

// send starts an acquire on node i and ignores the result.
func (s *scenario) send(i int, key string) {
	s.wg.Go(func() { _, _ = s.acquire(i, key, "sender", time.Second) })
	synctest.Wait()
}

// isolate partitions node i from its peers, but not from clients. heal undoes it.
func (s *scenario) isolate(i int) { s.bothWays(i, faults.LinkState{Cut: true}) }
func (s *scenario) heal(i int)    { s.bothWays(i, faults.LinkState{}) }

func (s *scenario) bothWays(i int, state faults.LinkState) {
	s.oneWay(i, outbound, state)
	s.oneWay(i, inbound, state)
}

// direction selects a node's outbound or inbound traffic.
type direction int

const (
	outbound direction = iota
	inbound
)

// oneWay sets the state of node i's peer links in one direction.
func (s *scenario) oneWay(i int, d direction, state faults.LinkState) {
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

func (s *scenario) disk(i int, state faults.DiskState) { _ = s.SetDisk(i, state) }

// awaitEpoch waits until node i's own state has the key at an epoch.
func (s *scenario) awaitEpoch(i int, key string, epoch uint64) {
	s.t.Helper()
	s.until(fmt.Sprintf("%s has epoch %d of %s", nodeName(i), epoch, key), func() bool {
		ctx, cancel := withTimeout(100 * time.Millisecond)
		defer cancel()
		result, err := s.direct[i].Get(ctx, lease.GetRequest{Key: key, Consistency: lease.Stale})
		return err == nil && result.Record.Epoch >= epoch
	})
}

// holder returns holder i and a function that closes it.
func (s *scenario) holder(i int, ttl time.Duration) (h *holder.Holder, cleanup func()) {
	s.t.Helper()
	client, err := client.Dial(s.Endpoints(), client.WithDialer(s.dialFrom(clientHost(1+i))))
	require.NoError(s.t, err)
	h, err = holder.New(client, holder.Config{Owner: fmt.Sprintf("h%d", i+1), TTL: ttl, Clock: s.holders[i].clock})
	if err != nil {
		s.t.Fatal(errors.Join(err, client.Close()))
	}
	return h, func() {
		h.Close()
		_ = client.Close()
	}
}

// toHolder sets the state of the links to holder i, and fromHolder of the links from it.
func (s *scenario) toHolder(i int, state faults.LinkState) {
	for n := range s.machines {
		s.network.set(route{host(n), clientHost(1 + i)}, state)
	}
}

func (s *scenario) fromHolder(i int, state faults.LinkState) {
	for n := range s.machines {
		s.network.set(route{clientHost(1 + i), host(n)}, state)
	}
}
