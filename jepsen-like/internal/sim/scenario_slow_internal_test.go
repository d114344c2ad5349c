package sim

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// slowdown applies a delay to one node.
type slowdown func(s *scenario, node int, delay time.Duration)

func slowClients(s *scenario, node int, roundTrip time.Duration) {
	s.SetClientLink(node, faults.LinkState{Delay: roundTrip / 2})
}

func slowPeers(s *scenario, node int, roundTrip time.Duration) {
	s.bothWays(node, faults.LinkState{Delay: roundTrip / 2})
}

// slowDisk delays each log write, which is one fsync with wal and two with bolt.
func slowDisk(s *scenario, node int, delay time.Duration) { s.disk(node, faults.DiskDelayed(delay)) }

func stallDisk(s *scenario, node int, length time.Duration) {
	s.disk(node, faults.DiskHanging)
	s.wg.Go(func() {
		time.Sleep(length)
		s.disk(node, faults.DiskHealthy)
	})
}

// runSlowScenario runs act on three nodes with production timeouts, and fails if one exits.
func runSlowScenario(t *testing.T, act func(s *scenario, leader int)) {
	t.Parallel()
	runScenarioOn(t, storage.LogWAL, 3, nil, func(s *scenario) {
		act(s, s.leader())
		for _, m := range s.machines {
			if m.running() == nil {
				s.t.Errorf("%s exited", m.config.ID)
			}
		}
	})
}

func TestSlowClusterKeepsItsOwners(t *testing.T) {
	const ms, sec = time.Millisecond, time.Second
	scopes := map[string][]int{"all": {0, 1, 2}, "leader": {0}, "follower": {1}} // counted from the leader
	slowdowns := map[string]slowdown{"clients": slowClients, "peers": slowPeers, "disk": slowDisk, "stall": stallDisk}
	const short = 2 // rows that run under -short
	for i, c := range []struct {
		what, scope string
		delay, ttl  time.Duration
	}{
		{"peers", "all", 600 * ms, 10 * sec},
		{"disk", "all", 500 * ms, 10 * sec},

		{"clients", "all", 500 * ms, 3 * sec},
		{"clients", "all", sec, 10 * sec},
		{"clients", "all", 1800 * ms, 10 * sec},
		{"clients", "all", 5 * sec, 30 * sec},
		{"clients", "leader", 1800 * ms, 10 * sec},
		{"peers", "all", 200 * ms, 3 * sec},
		{"peers", "all", 900 * ms, 10 * sec},
		{"peers", "all", 2 * sec, 30 * sec},
		{"peers", "leader", 600 * ms, 10 * sec},
		{"peers", "follower", 2 * sec, 10 * sec},
		{"disk", "all", 150 * ms, 3 * sec},
		{"disk", "all", 200 * ms, 10 * sec},
		{"disk", "all", sec, 10 * sec},
		{"disk", "all", 2 * sec, 30 * sec},
		{"disk", "leader", sec, 10 * sec},
		{"disk", "follower", 2 * sec, 10 * sec},
		{"stall", "all", 3 * sec, 10 * sec},
		{"stall", "all", 8 * sec, 30 * sec},
		{"stall", "leader", 8 * sec, 10 * sec},
	} {
		t.Run(fmt.Sprintf("%s,%s,%v,ttl=%v", c.what, c.scope, c.delay, c.ttl), func(t *testing.T) {
			if i >= short {
				skipIfShort(t)
			}
			runSlowScenario(t, func(s *scenario, leader int) {
				s.wg.Go(func() {
					time.Sleep(c.ttl / 3) // until all owners have their leases
					for _, offset := range scopes[c.scope] {
						slowdowns[c.what](s, (leader+offset)%3, c.delay)
					}
				})
				s.expectAvailable(c.ttl)
			})
		})
	}
}

// expectAvailable runs the canary for two TTLs, and allows one leader change.
func (s *scenario) expectAvailable(ttl time.Duration) {
	leaderChanges := s.countLeaderChanges()
	recorder := history.NewRecorder(nil)
	workload.Canary(context.Background(), workload.CanaryOptions{
		Dial: func() (*client.Client, error) { return s.Client() }, Clock: newClock(0),
		TTL: ttl, Length: 2 * ttl, Now: s.Now, Sink: recorder,
	})
	for _, e := range recorder.Run().Events {
		if e.What == history.CanaryFenced || e.What == history.CanaryFailed {
			s.t.Errorf("the canary failed at %v: %s: %s", e.At, e.What, e.Detail)
		}
	}
	if n := leaderChanges(); n > 1 {
		s.t.Errorf("%d leader changes, want at most 1", n)
	}
}

// countLeaderChanges counts how often a node becomes the leader, until stop is called. The term
// would count too much: a candidate loses if a delayed entry reaches another voter first.
func (s *scenario) countLeaderChanges() (stop func() int) {
	ctx, cancel := context.WithCancel(s.t.Context())
	count := make(chan int, 1)
	go func() {
		led, changes := make([]bool, len(s.machines)), -1 // the current leader is no change
		for ; ctx.Err() == nil; _ = sleep(ctx, 10*time.Millisecond) {
			for i, m := range s.machines {
				proc := m.running()
				leads := proc != nil && (*proc.leads.Load())()
				if leads && !led[i] {
					changes++
				}
				led[i] = leads
			}
		}
		count <- changes
	}()
	return func() int {
		cancel()
		return <-count
	}
}

// writeStats are the mean latency of writes, and the longest time without a successful one.
type writeStats struct{ latency, gap time.Duration }

// writeFor starts a write every 20 ms. All must succeed.
func (s *scenario) writeFor(c *client.Client, length time.Duration) (stats writeStats) {
	const interval = 20 * time.Millisecond
	var mu sync.Mutex
	var wg sync.WaitGroup
	var failure error
	last := time.Now()
	count := length / interval
	for range count {
		wg.Go(func() {
			ctx, cancel := withTimeout(5 * time.Second)
			defer cancel()
			sent := time.Now()
			_, err := c.Acquire(ctx, lease.AcquireRequest{Key: rand.Text(), Owner: "writer", TTL: time.Minute})
			mu.Lock()
			defer mu.Unlock()
			failure = cmp.Or(failure, err)
			stats.latency += time.Since(sent) / count
			stats.gap, last = max(stats.gap, time.Since(last)), time.Now()
		})
		time.Sleep(interval)
	}
	wg.Wait()
	if failure != nil {
		s.t.Errorf("a write failed: %v", failure)
	}
	return stats
}

// runWriteScenario is runSlowScenario with a client that has written to the healthy cluster.
func runWriteScenario(t *testing.T, act func(s *scenario, c *client.Client, healthy writeStats)) {
	runSlowScenario(t, func(s *scenario, _ int) {
		c, err := s.Client()
		require.NoError(s.t, err)
		defer func() { _ = c.Close() }()
		act(s, c, s.writeFor(c, 2*time.Second))
	})
}

func TestSilentLeaderInterruptsWritesBriefly(t *testing.T) {
	const limit = 500 * time.Millisecond // half of etcd's shortest election timeout
	for name, silence := range map[string]func(*scenario, int){
		"frozen":                 func(s *scenario, leader int) { _ = s.Stop(leader) },
		"partitioned from peers": (*scenario).isolate,
	} {
		t.Run(name, func(t *testing.T) {
			runWriteScenario(t, func(s *scenario, c *client.Client, _ writeStats) {
				silence(s, s.leader())
				if gap := s.writeFor(c, time.Second).gap; gap > limit {
					s.t.Errorf("no write succeeded for %v; the limit is %v", gap, limit)
				}
			})
		})
	}
}

func TestSlowLeaderTransfersLeadership(t *testing.T) {
	skipIfShort(t)
	for _, delay := range []time.Duration{80 * time.Millisecond, 400 * time.Millisecond} {
		t.Run(delay.String(), func(t *testing.T) {
			runWriteScenario(t, func(s *scenario, c *client.Client, healthy writeStats) {
				leaderChanges := s.countLeaderChanges()
				slowDisk(s, s.leader(), delay)
				s.writeFor(c, 9*time.Second)
				if latency := s.writeFor(c, time.Second).latency; latency > 2*healthy.latency {
					s.t.Errorf("writes take %v after 9 s, and took %v before the fault", latency, healthy.latency)
				}
				if n := leaderChanges(); n != 1 {
					s.t.Errorf("%d leader changes, want 1", n)
				}
			})
		})
	}
}

func TestOwnersReturnAfterAllDisksStall(t *testing.T) {
	skipIfShort(t)
	const stall, limit, owners = 8 * time.Second, 2 * time.Second, 4
	runSlowScenario(t, func(s *scenario, _ int) {
		var working atomic.Int32
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		for i := range owners {
			h, cleanup := s.holder(i%2, 10*time.Second)
			wg.Go(func() {
				defer cleanup()
				_ = h.Run(ctx, fmt.Sprint("k", i), func(ctx context.Context, _ *holder.Lease) error {
					working.Add(1)
					defer working.Add(-1)
					<-ctx.Done()
					return nil
				}, holder.WithReacquire())
			})
			time.Sleep(800 * time.Millisecond) // spreads the renewals
		}
		for node := range s.machines {
			stallDisk(s, node, stall)
		}
		time.Sleep(stall + limit)
		if n := working.Load(); n != owners {
			s.t.Errorf("%d of %d owners work %v after the stall, want all", n, owners, limit)
		}
	})
}
