package raftnet_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// withTestClock runs test on three nodes whose cluster clock only [cluster.advance] moves.
func withTestClock(t *testing.T, test func(t *testing.T, c *cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := openClusterWith(t, 3, func(config *raftnet.Config) { config.TestClock = true })
		defer c.close()
		test(t, c)
	})
}

// advance moves the cluster clock to an instant, and waits until all members have it. A test passes the members that it
// has isolated as except.
func (c *cluster) advance(to lease.Instant, except ...*member) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var calls sync.WaitGroup
	for _, m := range c.members {
		if !slices.Contains(except, m) {
			calls.Go(func() {
				if err := m.AdvanceClock(ctx, to); err != nil {
					c.t.Errorf("AdvanceClock() on %s = %v, want nil", m.id, err)
				}
			})
		}
	}
	calls.Wait()
}

// A one-second lease survives leader changes while the clock is frozen, and expires at the exact
// millisecond.
func TestFrozenClockMovesOnlyWhenAdvanced(t *testing.T) {
	withTestClock(t, func(t *testing.T, c *cluster) {
		l := c.leader()
		end := l.mustDo(t, acquire("k", "a", time.Second)).Record.LeaseUntil
		// stillHeld checks that m rejects another owner, and reports the time left.
		stillHeld := func(m *member, left time.Duration) {
			t.Helper()
			_, err := m.do(acquire("k", "b", time.Second))
			if held, ok := errors.AsType[*lease.HeldError](err); !ok || held.Remaining != left {
				t.Errorf("acquire = %[2]v, want a HeldError with %[1]v remaining", left, err)
			}
		}
		time.Sleep(time.Minute) // virtual time
		stillHeld(l, time.Second)
		c.advance(end.Add(-time.Millisecond))
		stillHeld(l, time.Millisecond)

		c.isolate(l)
		next := c.leader(l)
		time.Sleep(time.Minute)
		stillHeld(next, time.Millisecond)
		c.advance(end.Add(-time.Second), l) // in the past
		stillHeld(next, time.Millisecond)
		c.advance(end, l)
		if result := next.mustDo(t, acquire("k", "b", time.Second)); result.Record.Epoch != 2 || result.Now != end {
			t.Errorf("acquire = epoch %d at %d, want epoch 2 at %d", result.Record.Epoch, result.Now, end)
		}
		c.heal()
		c.advance(end) // the former leader has it, too
	})
}

// An advance names an instant, not a duration, so a retry after a failover must not move the clock twice.
func TestAdvanceClockSurvivesFailover(t *testing.T) {
	withTestClock(t, func(t *testing.T, c *cluster) {
		l := c.leader()
		start := l.mustDo(t, acquire("k", "a", time.Minute)).Now

		// The isolated leader cannot commit an advance to 1 s, but its own reading moves there. An advance to an
		// earlier instant does not move it back.
		c.isolate(l)
		for _, by := range []time.Duration{time.Second, time.Millisecond} {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			if err := l.AdvanceClock(ctx, start.Add(by)); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("AdvanceClock() without a quorum = %v, want DeadlineExceeded", err)
			}
			if now, isLeader := l.Reading(); !isLeader || now != start.Add(time.Second) {
				t.Errorf("reading advanced by %v, want %v", now.Sub(start), time.Second)
			}
		}

		// The next leader gets the advance to 1 s twice, and then one to 2 s. The grant of k2 shows its clock.
		for _, offset := range []time.Duration{time.Second, time.Second, 2 * time.Second} {
			c.advance(start.Add(offset), l)
			if now := c.leader(l).mustDo(t, acquire("k2", "a", lease.MinTTL)).Now; now != start.Add(offset) {
				t.Errorf("clock advanced by %v, want %v", now.Sub(start), offset)
			}
			c.leader(l).mustDo(t, protocol.MutationOf(lease.ReleaseRequest{Key: "k2", Owner: "a", Epoch: c.leader(l).epoch(t, "k2")}))
		}
	})
}

// epoch returns the epoch of key in m's state, or 0 if the key has no record.
func (m *member) epoch(t *testing.T, key string) uint64 {
	t.Helper()
	view, err := m.fsm.Get(key)
	require.NoError(t, err)
	return view.Record.Epoch
}

// What the leader does at a given cluster time must happen as soon as the test clock gets there: it grants an expired
// key to its waiter, and deletes ("retires") a key that has been unused for an hour.
func TestWaitsFollowTheTestClock(t *testing.T) {
	withTestClock(t, func(t *testing.T, c *cluster) {
		l := c.leader()
		end := l.mustDo(t, acquire("k", "holder", heldTTL)).Record.LeaseUntil
		l.mustDo(t, acquire("idle", "o", time.Minute))
		if _, err := l.ChangeSettings(t.Context(), map[string]uint64{"retire-after-ms": 3_600_000}); err != nil {
			t.Fatal(err)
		}
		first := l.poll("first", longPoll, noPriorWait)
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
			t.Errorf("an idle key was retired after %v, want at most 1s", took)
		}
	})
}

func TestAdvanceClockRequiresTestClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 1)
		defer c.close()
		l := c.leader()
		before := l.mustDo(t, acquire("k", "a", time.Minute)).Now
		if err := l.AdvanceClock(t.Context(), before.Add(time.Hour)); err == nil {
			t.Error("AdvanceClock() = nil, want an error")
		}
		if now := l.mustDo(t, acquire("k2", "a", time.Minute)).Now; now.Sub(before) > time.Minute {
			t.Errorf("clock advanced by %v, want at most 1m", now.Sub(before))
		}
	})
}
