package holder_test

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover what a holder reports: its log, OnChange and Stats. withLiveHarness runs a test in virtual time,
// with an in-memory store into which w.faulty injects faults. The TTL is 10 s and the margin 2 s, which leaves a
// "window" of 8 s until the deadline.

func TestFencesAndFailuresAreLogged(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var log bytes.Buffer
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) {
			c.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		})
		acquire(t, h, testKey)
		w.faulty.Partition()
		time.Sleep(ttl)
		h.Close()
		for _, part := range []string{
			"msg=held key=" + testKey + " epoch=1",
			"level=WARN msg=fenced key=" + testKey + " epoch=1 cause=unreachable",
			"renewals failed",
			"injected outage",
			"msg=closed",
			"closed without releasing leases",
		} {
			if !strings.Contains(log.String(), part) {
				t.Errorf("log does not contain %q: %s", part, &log)
			}
		}
	})
}

func TestOnChangeCanCallLeaseMethods(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) {
			c.OnChange = func(change holder.Change) {
				if change.State == holder.StateHeld {
					require.NoError(t, change.Lease.Renew(t.Context()))
					require.NoError(t, change.Lease.Release(t.Context()))
				}
			}
		})
		acquire(t, h, testKey)
		synctest.Wait()
		assert.Zero(t, w.record().Remaining, "remaining at the store")
	})
}

// OnChange blocks while 15,000 changes pile up, so the holder drops some of them. The callback must still receive the
// latest state of a lease that it had already seen ("known"), and of a lease that is still held. Of a short-lived
// lease, it must receive all states or none.
func TestOnChangeCoalescesWhileBlocked(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		const churn = 5_000 // leases, of three changes each
		unblock := make(chan struct{})
		calls := 0
		statesOf := map[*holder.Lease]string{}
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) {
			c.OnChange = func(change holder.Change) {
				<-unblock
				calls++
				statesOf[change.Lease] += string(change.State) + " "
			}
		})
		known := acquire(t, h, "known")
		synctest.Wait() // until the callback blocks
		require.NoError(t, known.Release(t.Context()))
		held := acquire(t, h, "held")
		for range churn {
			require.NoError(t, acquire(t, h, "churn").Release(t.Context()))
		}
		close(unblock)
		synctest.Wait()
		assert.Equal(t, "held released ", statesOf[known], "states of the known lease")
		assert.Equal(t, "held ", statesOf[held], "states of the held lease")
		if calls > 11_000 {
			t.Errorf("got %d changes, want at most 11000", calls)
		}
		for l, states := range statesOf {
			if l != known && l != held && states != "held releasing released " {
				t.Fatalf("states of a short-lived lease = %q, want all three", states)
			}
		}
	})
}

// Lease a is released. Lease b is fenced in a short outage and resumes, and is then fenced and lost in a long
// one.
func TestStatsCountLeaseEvents(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		a, _ := acquire(t, h, "a"), acquire(t, h, "b")
		require.NoError(t, a.Release(t.Context()))
		w.faulty.Partition()
		time.Sleep(window + margin/2)
		w.faulty.Heal()
		time.Sleep(margin)
		w.faulty.Partition()
		time.Sleep(2 * ttl)
		w.faulty.Heal()
		time.Sleep(ttl)
		got := h.Stats()
		// The three other requests are two acquires and one release.
		if got.Failed == 0 || got.Renewed == 0 || got.Requests < got.Failed+got.Renewed+3 {
			t.Errorf("Stats() = %+v, want failures and renewals, all counted as requests", got)
		}
		got.Failed = 0
		got.Renewed = 0
		got.Requests = 0
		assert.Equal(t, holder.Stats{Acquired: 2, Releasing: 1, Released: 1, Fenced: 2, Resumed: 1, Lost: 1}, got, "stats")
	})
}
