package holder_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests make the store slow or unreachable. withLiveHarness runs a test in virtual time, with an
// in-memory store into which w.faulty injects faults. With withHarness, the store's clock moves only in
// w.advance. The TTL is 10 s and the margin 2 s, which leaves a "window" of 8 s until the deadline. fence(err)
// formats why a lease is not held, as "reason, cause".
//
// w.hold acquires testKey with a new holder, and w.record reads that key from the store. w.replicaClock returns a
// manual clock, which w.advance moves too. A fault's DelayBefore delays the request, and DelayAfter the response.

// A TTL of 5 s and a margin of 1 s leave 4 s. They count from the request, so the response's delay uses up a part.
func TestSlowRenewalIsMeasuredFromRequest(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), ttlAndMargin(5*time.Second, time.Second))
		l := acquire(t, h, testKey)
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayAfter: 600 * time.Millisecond})
		for range 3 {
			start := time.Now()
			require.NoError(t, l.Renew(t.Context()))
			if left, limit := l.Remaining(), 4*time.Second-time.Since(start); left > limit {
				t.Fatalf("Remaining() = %v at %v after sending, want at most %v", left, time.Since(start), limit)
			}
		}
	})
}

func TestRenewalsSlowerThanTTLFenceAtDeadline(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), ttlAndMargin(5*time.Second, time.Second))
		l := acquire(t, h, testKey)
		start := time.Now()
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayAfter: 5 * time.Second})
		<-l.Context().Done()
		assert.Equal(t, 4*time.Second, time.Since(start), "held for")
		time.Sleep(time.Second)
		assert.False(t, l.Held(), "a second later")
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{})
		time.Sleep(2 * time.Second) // the unacknowledged attempts kept the lease alive in the store
		assert.True(t, l.Held(), "held after recovery")
	})
}

// A whole window passes while a renewal is in flight: overlapping runs its second function once the first has blocked.
// The renewal succeeds, but its window counts from the request, so the lease stays fenced.
func TestRenewalResponseAfterItsDeadlineDoesNotResume(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		clock := w.replicaClock()
		l := w.hold("r1", clock)
		w.advance(time.Second)
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{DelayAfter: time.Millisecond})
		errs := overlapping(t,
			func() error { return l.Renew(t.Context()) },
			func() error {
				clock.Advance(window)
				return nil
			})
		require.NoError(t, errs[0], "renew")
		assert.Equal(t, "lease_expired_locally, unreachable", fence(l.Check()), "check")
		require.NoError(t, l.Renew(t.Context()), "a faster renewal")
		require.NoError(t, l.Check())
	})
}

func TestFailedRenewalIsRetriedBeforeDeadline(t *testing.T) {
	for name, fault := range map[string]leasetest.Fault{
		"unavailable":   {Err: lease.ErrUnavailable},
		"lost response": {LoseResponse: true},
		"hanging":       {DelayBefore: time.Hour},
		"late response": {DelayAfter: time.Hour},
		"unknown":       {Err: errors.New("something else")},
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				l := w.hold("r1", lease.NewSystemClock())
				work := l.Context()
				for range 2 { // three attempts fit in the window
					w.faulty.FailNext(leasetest.Renew, fault)
				}
				time.Sleep(time.Minute)
				require.NoError(t, l.Check())
				require.NoError(t, work.Err(), "context")
			})
		})
	}
}

// The first attempt is after a third of the TTL, and retries follow at shrinking intervals.
//
// The test counts the attempts from 3 s to 4 s (early), until 7 s (middle), and until the deadline at 8 s
// (last).
func TestRetriesAccelerateNearDeadline(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", lease.NewSystemClock())
		w.faulty.Partition()
		time.Sleep(ttl*3/10 - 1)
		assert.Zero(t, w.faulty.Calls(leasetest.Renew), "attempts before a third of the TTL")
		time.Sleep(window/2 - ttl*3/10)
		early := w.faulty.Calls(leasetest.Renew)
		time.Sleep(window/4 + window/8)
		middle := w.faulty.Calls(leasetest.Renew) - early
		time.Sleep(window/8 - 1)
		last := w.faulty.Calls(leasetest.Renew) - early - middle
		require.NoError(t, l.Check(), "check, just before the deadline")
		assert.GreaterOrEqual(t, early, 1, "early attempts")
		assert.LessOrEqual(t, early, 4, "early attempts")
		assert.GreaterOrEqual(t, middle, 3, "middle attempts")
		assert.Greater(t, last, middle, "last attempts")
		assert.LessOrEqual(t, last, 40, "last attempts")
	})
}

func TestLostKeyCanBeReacquired(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		lost := acquire(t, h, testKey)
		w.faulty.Partition()
		time.Sleep(2 * ttl)
		w.faulty.Heal()
		time.Sleep(ttl)
		assert.Equal(t, "lease_lost, expired", fence(lost.Check()), "check")
		l := acquire(t, h, testKey)
		assert.EqualValues(t, 2, l.Epoch(), "epoch")
		time.Sleep(5 * ttl)
		require.NoError(t, l.Check())
		assert.Equal(t, "lease_lost, expired", fence(lost.Renew(t.Context())), "renew of the lost lease")
	})
}

func TestLeaseResumesAfterOutageShorterThanTTL(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var changes recorder
		h := w.holder("r1", lease.NewSystemClock(), changes.states)
		l := acquire(t, h, testKey)
		work := l.Context()
		w.faulty.Partition()
		<-work.Done()
		time.Sleep(margin / 2)
		w.faulty.Heal()
		time.Sleep(margin)
		require.NoError(t, l.Check())
		assert.EqualValues(t, 1, w.record().Record.Epoch, "epoch")
		assert.Equal(t, "held; fenced; held", changes.String(), "changes")
		assert.EqualValues(t, 1, h.Stats().Resumed, "resumed")
	})
}

func TestFenceIsReportedOnceAtDeadline(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		start := time.Now()
		var signals recorder
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) {
			c.OnChange = func(change holder.Change) {
				if change.Fence != nil {
					signals.add(fmt.Sprintf("%s after %v", fence(change.Fence), time.Since(start)))
				}
			}
		})
		l := acquire(t, h, testKey)
		defer context.AfterFunc(l.Context(), func() { signals.add("cancelled") })()
		w.faulty.Partition() // never healed
		time.Sleep(time.Hour)
		for _, signal := range []string{"lease_expired_locally, unreachable after 8s", "cancelled"} {
			if strings.Count(signals.String(), signal) != 1 || len(signals.lines) != 2 {
				t.Errorf("signals = %s, want two, with %q once", &signals, signal)
			}
		}
	})
}

func TestFenceNamesTheLastRejection(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		rejection := &lease.InvalidError{Field: "ttl_ms", Problem: "is too long", Limit: "shorter"}
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: rejection})
		wantCode(t, "renew", l.Renew(t.Context()), lease.CodeInvalid)
		w.advance(window)
		assert.Equal(t, "lease_expired_locally, rejected", fence(l.Check()), "fence")
		assert.Contains(t, l.Check().Error(), rejection.Error(), "the message has the rejection")
	})
}

// At a local deadline, the cause follows from the latest renewal: "unreachable" if it got no response, and
// "expired" if it has succeeded or there was none. The reason is lease_lost only once the store has said so.
func TestFenceCauses(t *testing.T) {
	renew := func(w *harness, l *holder.Lease) { _ = l.Renew(w.t.Context()) }
	for name, c := range map[string]struct {
		inject func(w *harness, l *holder.Lease)
		want   string
	}{
		"store unreachable": {func(w *harness, l *holder.Lease) {
			w.faulty.Partition()
			renew(w, l)
			w.advance(window)
		}, "lease_expired_locally, unreachable"},
		"store recovered": {func(w *harness, l *holder.Lease) {
			w.faulty.FailNext(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
			renew(w, l)
			renew(w, l)
			w.advance(window)
		}, "lease_expired_locally, expired"},
		"rejected, then unreachable": {func(w *harness, l *holder.Lease) {
			w.faulty.FailNext(leasetest.Renew, leasetest.Fault{Err: &lease.InvalidError{}})
			renew(w, l)
			w.faulty.Partition()
			renew(w, l)
			w.advance(window)
		}, "lease_expired_locally, unreachable"},
		"process paused": {func(w *harness, _ *holder.Lease) { w.advance(window) }, "lease_expired_locally, expired"},
		"expired in the store": {func(w *harness, l *holder.Lease) {
			w.advance(ttl)
			renew(w, l)
		}, "lease_lost, expired"},
		"taken over": {func(w *harness, l *holder.Lease) {
			w.advance(ttl)
			w.hold("r2", w.replicaClock())
			renew(w, l)
		}, "lease_lost, superseded"},
		"released": {func(w *harness, l *holder.Lease) { _ = l.Release(w.t.Context()) }, "lease_released, released"},
	} {
		withHarness(t, func(t *testing.T, w *harness) {
			l := w.hold("r1", w.replicaClock())
			work := l.Context()
			c.inject(w, l)
			assert.Equal(t, c.want, fence(l.Check()), name)
			if work.Err() == nil {
				t.Errorf("%s: the context was not canceled", name)
			}
		})
	}
}

// The store's clock is paused in these tests, as the cluster's is without a leader.
//
// Each case leaves a lease that nobody uses. The lease cannot expire, so the holder must still be trying to
// release it when the store returns three TTLs later.
func TestKeysAreFreeAsSoonAsAnOutageEnds(t *testing.T) {
	for name, giveUp := range map[string]func(*testing.T, *harness, *holder.Holder){
		"failed releases": func(t *testing.T, w *harness, h *holder.Holder) {
			var leases []*holder.Lease
			for i := range testsize.Pick(lease.MaxBatchRelease+1, 2) {
				leases = append(leases, acquire(t, h, fmt.Sprint(i)))
			}
			w.faulty.Partition()
			for _, l := range leases {
				require.Error(t, l.Release(t.Context()))
			}
		},
		"canceled release": func(t *testing.T, w *harness, h *holder.Holder) {
			l := acquire(t, h, testKey)
			w.faulty.Hang()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			require.Error(t, l.Release(ctx))
		},
		"overload": func(t *testing.T, w *harness, h *holder.Holder) {
			l := acquire(t, h, testKey)
			w.faulty.FailNext(leasetest.Release, leasetest.Fault{Err: &lease.ExhaustedError{RetryAfter: time.Second}})
			require.Error(t, l.Release(t.Context()))
			w.faulty.Partition()
		},
		"late grant": func(t *testing.T, w *harness, _ *holder.Holder) { giveUpLateGrant(t, w) },
		"lost grant": func(t *testing.T, w *harness, h *holder.Holder) {
			w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour})
			time.AfterFunc(time.Millisecond, w.faulty.Partition)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := h.Acquire(ctx, testKey)
			require.ErrorIs(t, err, lease.ErrOutcomeUnknown)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHarness(t, func(t *testing.T, w *harness) {
				held := func() int {
					page, err := w.memory.List(t.Context(), lease.ListRequest{Selection: lease.HeldOnly})
					require.NoError(t, err)
					return len(page.Results)
				}
				giveUp(t, w, w.holder("r1", lease.NewSystemClock()))
				time.Sleep(2 * ttl)
				w.faulty.Partition()
				time.Sleep(ttl)
				require.Positive(t, held())
				w.faulty.Heal()
				time.Sleep(1500 * time.Millisecond)
				require.Zero(t, held())
			})
		})
	}
}

// giveUpLateGrant leaves testKey taken by a holder that cannot use it, and returns that holder. Just after the store
// has granted the key, the holder's clock jumps past the deadline, and a partition prevents the release.
func giveUpLateGrant(t *testing.T, w *harness) *holder.Holder {
	clock := w.replicaClock()
	h := w.holder("r1", clock)
	w.faulty.AfterAcquire(func(lease.Result) {
		w.faulty.AfterAcquire(nil)
		clock.Advance(ttl)
		w.faulty.Partition()
	})
	ctx, cancel := context.WithTimeout(t.Context(), 2*ttl)
	defer cancel()
	_, err := h.Acquire(ctx, testKey)
	require.Error(t, err)
	return h
}

func TestShutdownReleasesWhatAnOutageHasLeft(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		h := giveUpLateGrant(t, w)
		time.Sleep(3*ttl + time.Millisecond)
		w.faulty.Heal()
		require.NoError(t, h.Shutdown(t.Context()))
		require.Zero(t, w.record().Remaining)
	})
}
