package raftnet_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// withTestClock runs test on three nodes whose cluster clock only [cluster.advance] moves.
func withTestClock(t *testing.T, test func(t *testing.T, c *cluster)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		c := openClusterWith(t, 3, func(config *raftnet.Config) { config.TestClock = true })
		defer c.close()
		test(t, c)
	})
}

// advance moves the clock to an instant through the members that can be reached.
func (c *cluster) advance(to lease.Instant, except ...*member) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var asked sync.WaitGroup
	for _, m := range c.members {
		if !contains(except, m) {
			asked.Go(func() {
				if err := m.AdvanceClock(ctx, to); err != nil {
					c.t.Errorf("%s: %v", m.id, err)
				}
			})
		}
	}
	asked.Wait()
}

// A lease of a second lasts for as long as the clock stands, through changes of leaders, and ends
// at the millisecond at which it should.
func TestATestClockMovesOnlyWhenTold(t *testing.T) {
	withTestClock(t, func(t *testing.T, c *cluster) {
		l := c.leader()
		end := l.must(t, acquire("k", "a", time.Second)).Record.LeaseUntil
		stillHeld := func(m *member, left time.Duration) {
			t.Helper()
			_, err := m.do(acquire("k", "b", time.Second))
			if held, ok := errors.AsType[*lease.HeldError](err); !ok || held.Remaining != left {
				t.Errorf("want it held for %v, got %v", left, err)
			}
		}
		time.Sleep(time.Minute) // of the bubble
		stillHeld(l, time.Second)
		c.advance(end.Add(-time.Millisecond))
		stillHeld(l, time.Millisecond)

		c.isolate(l)
		next := c.leader(l)
		time.Sleep(time.Minute)
		stillHeld(next, time.Millisecond)
		c.advance(end.Add(-time.Second), l) // that is over
		stillHeld(next, time.Millisecond)
		c.advance(end, l)
		if result := next.must(t, acquire("k", "b", time.Second)); result.Record.Epoch != 2 || result.Now != end {
			t.Errorf("granted epoch %d at %d, and the lease ended at %d", result.Record.Epoch, result.Now, end)
		}
		c.heal()
		c.advance(end) // the former leader has it, too
	})
}

// An advance that no majority can make is made by the next leader, once.
func TestAnAdvanceOutlivesItsLeader(t *testing.T) {
	withTestClock(t, func(t *testing.T, c *cluster) {
		l := c.leader()
		start := l.must(t, acquire("k", "a", time.Minute)).Now
		c.isolate(l)
		for _, by := range []time.Duration{time.Second, time.Millisecond} {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			if err := l.AdvanceClock(ctx, start.Add(by)); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("without a majority: %v", err)
			}
			if now, isLeader := l.Reading(); !isLeader || now != start.Add(time.Second) {
				t.Errorf("the reading is %v later, and not %v: it went back", now.Sub(start), time.Second)
			}
		}
		for _, again := range []time.Duration{time.Second, time.Second, 2 * time.Second} {
			c.advance(start.Add(again), l)
			if now := c.leader(l).must(t, acquire("k2", "a", lease.MinTTL)).Now; now != start.Add(again) {
				t.Errorf("the clock was moved by %v, not %v", now.Sub(start), again)
			}
			c.leader(l).must(t, lease.ReleaseRequest{Key: "k2", Owner: "a", Epoch: c.leader(l).epoch(t, "k2")}.Mutation())
		}
	})
}

func (m *member) epoch(t *testing.T, key string) uint64 {
	t.Helper()
	view, err := m.fsm.Get(key)
	if err != nil {
		t.Fatal(err)
	}
	return view.Record.Epoch
}

// Those who wait for a key, and the sweep of idle keys, follow the clock as soon as it has moved.
func TestWaitsFollowTheTestClock(t *testing.T) {
	withTestClock(t, func(t *testing.T, c *cluster) {
		l := c.leader()
		end := l.must(t, acquire("k", "holder", heldTTL)).Record.LeaseUntil
		l.must(t, acquire("idle", "o", time.Minute))
		if _, err := l.ChangeSettings(t.Context(), map[string]uint64{"retire-after-ms": 3_600_000}); err != nil {
			t.Fatal(err)
		}
		first := l.poll("first", 10*time.Second, 0)
		c.advance(end.Add(-time.Millisecond))
		first.pending(t, "first")
		c.advance(end)
		first.granted(t, "first", 2)

		began := time.Now()
		c.advance(end.Add(2 * time.Hour))
		synctest.Wait()
		for l.epoch(t, "idle") != 0 && time.Since(began) < time.Minute {
			time.Sleep(time.Millisecond)
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("an idle key was retired after %v", took)
		}
	})
}

func TestARunningClockCannotBeMoved(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := openCluster(t, 1)
		defer c.close()
		l := c.leader()
		before := l.must(t, acquire("k", "a", time.Minute)).Now
		if err := l.AdvanceClock(t.Context(), before.Add(time.Hour)); err == nil {
			t.Error("it was moved")
		}
		if now := l.must(t, acquire("k2", "a", time.Minute)).Now; now.Sub(before) > time.Minute {
			t.Errorf("it was moved by %v", now.Sub(before))
		}
	})
}
