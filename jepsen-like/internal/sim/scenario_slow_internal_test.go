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
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios make links or disks slow. Holders must keep their leases through delays that are small
// compared with their TTL, and the cluster must replace a leader that alone is slow or silent.

// slowdown applies a delay to one node.
type slowdown func(s *scenario, node int, delay time.Duration)

func slowClients(s *scenario, node int, roundTrip time.Duration) {
	s.SetClientLink(node, faults.LinkState{Delay: roundTrip / 2})
}

func slowPeers(s *scenario, node int, roundTrip time.Duration) {
	s.setPeerLinks(node, faults.LinkState{Delay: roundTrip / 2})
}

// slowDisk delays each log write.
func slowDisk(s *scenario, node int, delay time.Duration) { s.setDisk(node, faults.DiskDelayed(delay)) }

// stallDisk blocks a node's writes once, for that long.
func stallDisk(s *scenario, node int, length time.Duration) {
	s.setDisk(node, faults.DiskHanging)
	s.wg.Go(func() {
		time.Sleep(length)
		s.setDisk(node, faults.DiskHealthy)
	})
}

// runSlowScenario runs act on three nodes with production timeouts, and fails if one exits.
func runSlowScenario(t *testing.T, act func(s *scenario, leader int)) {
	t.Parallel()
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		act(s, s.awaitLeader())
		for _, m := range s.machines {
			if m.running() == nil {
				s.t.Errorf("%s exited", m.config.ID)
			}
		}
	})
}

// Each row says what is slow, on which nodes, and by how much. Holders with the row's TTL must not be
// affected.
func TestSlowClusterKeepsItsOwners(t *testing.T) {
	const ms, sec = time.Millisecond, time.Second
	// A scope lists the nodes that become slow. 0 is the leader, and 1 and 2 are the nodes after it.
	scopes := map[string][]int{"all": {0, 1, 2}, "leader": {0}, "follower": {1}}
	slowdowns := map[string]slowdown{"clients": slowClients, "peers": slowPeers, "disk": slowDisk, "stall": stallDisk}
	const short = 2 // only the first two rows run under -short
	for i, c := range []struct {
		what, scope string
		delay, ttl  time.Duration
	}{
		{what: "peers", scope: "all", delay: 600 * ms, ttl: 10 * sec},
		{what: "disk", scope: "all", delay: 500 * ms, ttl: 10 * sec},

		{what: "clients", scope: "all", delay: 500 * ms, ttl: 3 * sec},
		{what: "clients", scope: "all", delay: sec, ttl: 10 * sec},
		{what: "clients", scope: "all", delay: 1800 * ms, ttl: 10 * sec},
		{what: "clients", scope: "all", delay: 5 * sec, ttl: 30 * sec},
		{what: "clients", scope: "leader", delay: 1800 * ms, ttl: 10 * sec},
		{what: "peers", scope: "all", delay: 200 * ms, ttl: 3 * sec},
		{what: "peers", scope: "all", delay: 900 * ms, ttl: 10 * sec},
		{what: "peers", scope: "all", delay: 2 * sec, ttl: 30 * sec},
		{what: "peers", scope: "leader", delay: 600 * ms, ttl: 10 * sec},
		{what: "peers", scope: "follower", delay: 2 * sec, ttl: 10 * sec},
		{what: "disk", scope: "all", delay: 150 * ms, ttl: 3 * sec},
		{what: "disk", scope: "all", delay: 200 * ms, ttl: 10 * sec},
		{what: "disk", scope: "all", delay: sec, ttl: 10 * sec},
		{what: "disk", scope: "all", delay: 2 * sec, ttl: 30 * sec},
		{what: "disk", scope: "leader", delay: sec, ttl: 10 * sec},
		{what: "disk", scope: "follower", delay: 2 * sec, ttl: 10 * sec},
		{what: "stall", scope: "all", delay: 3 * sec, ttl: 10 * sec},
		{what: "stall", scope: "all", delay: 8 * sec, ttl: 30 * sec},
		{what: "stall", scope: "leader", delay: 8 * sec, ttl: 10 * sec},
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

// expectAvailable runs the canary, a workload that holds a few leases and writes continuously, for two TTLs.
// It must lose no lease and no write, and the leader may change at most once.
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

// countLeaderChanges counts how often a node becomes the leader, until stop is called. It does not compare
// terms, because the term also grows with failed elections, which delays make likely.
func (s *scenario) countLeaderChanges() (stop func() int) {
	ctx, cancel := context.WithCancel(s.t.Context())
	count := make(chan int, 1)
	go func() {
		led := make([]bool, len(s.machines)) // whether each node led at the previous poll
		leaders := 0
		for ctx.Err() == nil {
			for i, m := range s.machines {
				proc := m.running()
				leads := proc != nil && proc.isLeader()
				if leads && !led[i] {
					leaders++
				}
				led[i] = leads
			}
			wakeup.Sleep(ctx, 10*time.Millisecond)
		}
		count <- leaders - 1 // the first leader is no change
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
	last := time.Now() // when the latest write returned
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
			stats.gap = max(stats.gap, time.Since(last))
			last = time.Now()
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

// The leader stops responding without closing its connections. Another node must take over within half a second.
func TestSilentLeaderInterruptsWritesBriefly(t *testing.T) {
	const limit = 500 * time.Millisecond // half of etcd's shortest election timeout
	for name, silence := range map[string]func(*scenario, int){
		"frozen":                 func(s *scenario, leader int) { _ = s.Stop(leader) },
		"partitioned from peers": (*scenario).isolate,
	} {
		t.Run(name, func(t *testing.T) {
			runWriteScenario(t, func(s *scenario, c *client.Client, _ writeStats) {
				silence(s, s.awaitLeader())
				if gap := s.writeFor(c, time.Second).gap; gap > limit {
					s.t.Errorf("no write succeeded for %v; the limit is %v", gap, limit)
				}
			})
		})
	}
}

// Only the leader's disk is slow. Within 9 s, another node must lead, and writes must be fast again.
func TestSlowLeaderTransfersLeadership(t *testing.T) {
	skipIfShort(t)
	for _, delay := range []time.Duration{80 * time.Millisecond, 400 * time.Millisecond} {
		t.Run(delay.String(), func(t *testing.T) {
			runWriteScenario(t, func(s *scenario, c *client.Client, healthy writeStats) {
				leaderChanges := s.countLeaderChanges()
				slowDisk(s, s.awaitLeader(), delay)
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

// All disks hang for so long that the holders reach their deadlines. Soon after the disks recover, every
// holder must be working again.
func TestOwnersReturnAfterAllDisksStall(t *testing.T) {
	skipIfShort(t)
	const (
		stall  = 8 * time.Second
		limit  = 2 * time.Second
		owners = 4
	)
	runSlowScenario(t, func(s *scenario, _ int) {
		var working atomic.Int32
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		for i := range owners {
			h, cleanup := s.newHolder(i%2, 10*time.Second) // they share the scenario's two holder hosts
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
