package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy"
)

// When renewals use too much of the leader's capacity, it rejects new leases in order to keep the existing
// ones. The test adds holders until that happens. No lease may be lost, and acquires must work again after
// the releases.
func TestSaturatedClusterKeepsItsOwnersAndRecovers(t *testing.T) {
	t.Parallel()
	lowRenewalLimit := func(c *Cluster) {
		for _, m := range c.machines {
			m.limits.tuning.RenewalLoad = 2e-5 // the fraction of the time for which it may be late
		}
	}
	runScenario(t, threeNodes, lowRenewalLimit, func(s *scenario) {
		s.awaitLeader()
		var cleanups []func()
		defer func() {
			for _, cleanup := range cleanups {
				cleanup()
			}
		}()
		acquire := func(key int, timeout time.Duration) (*holder.Lease, error) {
			h, cleanup := s.newHolder(h1, time.Second) // a new holder each time, since one renews all its leases at once
			cleanups = append(cleanups, cleanup)
			ctx, cancel := withTimeout(timeout)
			defer cancel()
			return h.Acquire(ctx, fmt.Sprint("k", key))
		}
		var held []*holder.Lease
		for ; ; time.Sleep(100 * time.Millisecond) {
			l, err := acquire(len(held), 3*time.Second)
			if protocol.RetryAfter(err) > 0 { // rejected because of the overload
				break
			}
			held = append(held, l)
			if err != nil || len(held) > 200 {
				s.t.Fatalf("Acquire() of lease %d = %v, want an overload rejection within 200 leases", len(held), err)
			}
		}
		for _, l := range held {
			if err := l.Check(); err != nil {
				s.t.Errorf("a held lease was fenced: %v", err)
			}
			assert.NoError(s.t, l.Release(s.t.Context()))
		}
		if _, err := acquire(len(held), time.Minute); err != nil {
			s.t.Errorf("Acquire() without load = %v, want nil", err)
		}
	})
}

// starve makes a node short of CPU: each message, each write and the node's own measurement wait for that long. A delay
// of 0 ends the fault.
func starve(s *scenario, node int, delay time.Duration) {
	s.machines[node].cpuDelay.Store(int64(delay))
	slowPeers(s, node, 2*delay)
	slowClients(s, node, 2*delay)
	slowDisk(s, node, delay)
}

// The leader's work gets later and later, until its pings take three times as long as a leader may normally be silent.
// It must stay the leader, keep its holders and its waiter, and reject new leases. When the fault ends, it must grant
// them again, and be replaced as fast as usual if it fails.
func TestStarvedLeaderStaysAndRecovers(t *testing.T) {
	runSlowScenario(t, func(s *scenario, leader int) {
		const ttl = 10 * time.Second
		k, closeClient := track(s)
		defer closeClient()
		for i := range 8 {
			h, cleanup := s.newHolder(i%2, ttl)
			defer cleanup()
			k.hold(h, fmt.Sprint("k", i))
			time.Sleep(ttl / 24) // spreads the renewals
		}

		leaderChanges := s.countLeaderChanges()
		for delay := 30 * time.Millisecond; delay < 500*time.Millisecond; delay *= 2 {
			starve(s, leader, delay)
			time.Sleep(2 * time.Second)
		}
		wait := lease.AcquireRequest{Key: "k0", Owner: "waiter", TTL: ttl, Wait: ttl, RequestID: "wait"}
		ctx, cancel := withTimeout(2 * ttl)
		defer cancel()
		_, err := s.direct[leader].Acquire(ctx, wait)
		assert.Equal(s.t, lease.CodeHeld, lease.CodeOf(err), "the waiter: %v", err)
		_, err = s.acquire(leader, "new", "o", ttl)
		assert.NotZero(s.t, protocol.RetryAfter(err), "a new lease during the fault: %v", err)

		starve(s, leader, 0)
		time.Sleep(ttl)
		_, err = s.acquire(leader, "new", "o", ttl)
		assert.NoError(s.t, err, "a new lease after the fault")
		assert.Zero(s.t, leaderChanges(), "leader changes")
		for _, l := range k.held {
			assert.NoError(s.t, l.Check())
		}

		time.Sleep(ttl)
		require.NoError(s.t, s.Stop(leader))
		assert.Less(s.t, s.writeFor(k.client, time.Second).gap, 500*time.Millisecond, "the gap in a later failover")
	})
}

// The leader gets worse, as on a host that runs out of memory, and finally fails. Holders with a proxy's default timing
// must keep their leases.
func TestWorseningLeaderFencesNoProxy(t *testing.T) {
	const ms = time.Millisecond
	for name, fail := range map[string]func(s *scenario, leader int){
		"stops":      func(s *scenario, leader int) { s.setPaused(leader, true) },
		"disk hangs": func(s *scenario, leader int) { s.setDisk(leader, faults.DiskHanging) },
	} {
		t.Run(name, func(t *testing.T) {
			runSlowScenario(t, func(s *scenario, leader int) {
				k, closeClient := track(s)
				defer closeClient()
				defaults := proxy.DefaultConfig()
				timing := defaults.Holder()
				const holders = 8
				var unfenced []context.Context
				for i := range holders {
					h, cleanup := s.newHolderWith(i%2, timing)
					defer cleanup()
					k.hold(h, fmt.Sprint("k", i))
					unfenced = append(unfenced, k.held[i].Context())
					time.Sleep(timing.RenewInterval / holders) // spreads the renewals
				}
				time.Sleep(2 * timing.TTL)

				leaderChanges := s.countLeaderChanges()
				for pause := 200 * ms; pause <= time.Second; pause += 100 * ms {
					s.machines[leader].cpuDelay.Store(int64(pause)) // a paused node's own timers run on
					time.Sleep(pause + 300*ms)
					s.setPaused(leader, true)
					time.Sleep(pause)
					s.setPaused(leader, false)
				}
				time.Sleep(300 * ms)
				assert.Zero(s.t, leaderChanges(), "leader changes during the pauses")

				fail(s, leader)
				time.Sleep(2 * timing.TTL)
				for _, ctx := range unfenced {
					assert.NoError(s.t, context.Cause(ctx))
				}
				s.setPaused(leader, false)
				starve(s, leader, 0)
			})
		})
	}
}
