package holder_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests check that a key does not stay taken after its caller has given up. withLiveHarness runs a test
// in virtual time, with an in-memory store into which w.faulty injects faults.

var (
	// responseNeverArrives lets the store apply a request, but keeps the holder from learning of it.
	responseNeverArrives = leasetest.Fault{DelayAfter: time.Hour}
	// untilReleased makes a grant so long that only a release can free the key.
	untilReleased = holder.WithAtLeast(time.Hour)
)

func timeout(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// However the application gives up on a call, and whatever it does next, the key must end up free.
func TestCanceledCallLeavesNoKeyHeld(t *testing.T) {
	type step func(*testing.T, *harness, *holder.Holder)
	waysToGiveUp := map[string]step{
		"acquire": func(t *testing.T, w *harness, h *holder.Holder) {
			w.faulty.FailNext(leasetest.Acquire, responseNeverArrives)
			w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
			_, err := h.Acquire(timeout(t, time.Second), testKey, untilReleased)
			wantCode(t, "acquire", err, lease.CodeOutcomeUnknown)
		},
		"await": func(t *testing.T, w *harness, h *holder.Holder) {
			w.faulty.FailNext(leasetest.Acquire, responseNeverArrives)
			_, err := h.Await(timeout(t, time.Second), testKey)
			wantCode(t, "await", err, lease.CodeOutcomeUnknown)
		},
		"run": func(t *testing.T, w *harness, h *holder.Holder) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			w.faulty.AfterAcquire(func(lease.Result) { cancel() })
			err := h.Run(ctx, testKey, func(context.Context, *holder.Lease) error { return errWork }, untilReleased)
			assert.ErrorIs(t, err, context.Canceled, "canceled")
		},
		"release": func(t *testing.T, _ *harness, h *holder.Holder) {
			l := acquire(t, h, testKey)
			wantCode(t, "release", l.Release(timeout(t, time.Millisecond)), lease.CodeUnavailable)
		},
		"deferred release": func(t *testing.T, _ *harness, h *holder.Holder) {
			l := acquire(t, h, testKey)
			require.NoError(t, l.Release(timeout(t, 0)))
		},
	}
	nextSteps := map[string]step{
		"continue": func(*testing.T, *harness, *holder.Holder) { time.Sleep(time.Second) },
		"retry": func(t *testing.T, _ *harness, h *holder.Holder) {
			l := acquire(t, h, testKey)
			require.NoError(t, l.Release(t.Context()))
		},
		"close":    func(_ *testing.T, _ *harness, h *holder.Holder) { h.Close() },
		"shutdown": func(t *testing.T, _ *harness, h *holder.Holder) { require.NoError(t, h.Shutdown(timeout(t, 0))) },
	}
	for call, giveUp := range waysToGiveUp {
		for next, then := range nextSteps {
			t.Run(call+"/"+next, func(t *testing.T) {
				withLiveHarness(t, func(t *testing.T, w *harness) {
					// A release takes longer than the timeouts of 0 and 1 ms above.
					w.faulty.FailAll(leasetest.Release, leasetest.Fault{DelayBefore: 100 * time.Millisecond})
					h := w.holder("a", lease.NewSystemClock())
					giveUp(t, w, h)
					then(t, w, h)
					assert.Zero(t, w.heldInStore(), "keys held")
				})
			})
		}
	}
}

// The store hangs, so the holder never learns whether the acquire was granted. Shutdown tries for a TTL.
func TestShutdownReportsUnresolvedAcquire(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("a", lease.NewSystemClock())
		w.faulty.Hang()
		_, err := h.Acquire(timeout(t, time.Second), testKey, untilReleased)
		wantCode(t, "acquire", err, lease.CodeOutcomeUnknown)
		began := time.Now()
		wantCode(t, "shut down", h.Shutdown(t.Context()), lease.CodeOutcomeUnknown)
		assert.Equal(t, ttl, time.Since(began), "time to shut down")
	})
}

// The holder has an evicted lease, one whose release has failed, and an evicted one whose work is still
// running. Shutdown frees the first after a margin, the second immediately, and the third when its work returns.
func TestShutdownReleasesEvictedAndUnreleasedLeases(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("a", lease.NewSystemClock())
		eviction := &lease.LostError{Record: lease.Record{Epoch: 1, Evicted: true}, Remaining: ttl}
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: eviction})
		evicted := acquire(t, h, "evicted")
		wantCode(t, "renew", evicted.Renew(t.Context()), lease.CodeLost)

		w.faulty.FailNext(leasetest.Release, leasetest.Fault{Err: lease.ErrUnavailable})
		unreleased := acquire(t, h, "unreleased")
		wantCode(t, "release", unreleased.Release(t.Context()), lease.CodeUnavailable)

		go func() {
			_ = h.Run(t.Context(), testKey, func(ctx context.Context, l *holder.Lease) error {
				err := l.Renew(ctx) // learns of the eviction
				time.Sleep(margin)
				assert.Equal(t, 1, w.heldInStore(), "keys taken while the work runs")
				return err
			})
		}()
		synctest.Wait()

		require.NoError(t, h.Shutdown(t.Context()))
		assert.Zero(t, w.heldInStore(), "keys held")
	})
}

// The caller gives up on an acquire that was granted. The holder must release the key in the background, even if
// its first attempt to find or release the grant meets a fault.
func TestAbandonedGrantIsReleasedAfterOutage(t *testing.T) {
	for name, fail := range map[string]func(*leasetest.Faulty){
		"release fails": func(f *leasetest.Faulty) { f.FailNext(leasetest.Release, leasetest.Fault{Err: lease.ErrUnavailable}) },
		"slow failover": func(f *leasetest.Faulty) { f.FailNext(leasetest.Release, leasetest.Fault{DelayBefore: ttl / 2}) },
		"beyond a TTL":  func(f *leasetest.Faulty) { f.FailNext(leasetest.Acquire, leasetest.Fault{DelayBefore: 2 * ttl}) },
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				w.faulty.FailNext(leasetest.Acquire, responseNeverArrives)
				fail(w.faulty)
				h := w.holder("a", lease.NewSystemClock())
				_, err := h.Acquire(timeout(t, time.Second), testKey, untilReleased)
				wantCode(t, "acquire", err, lease.CodeOutcomeUnknown)
				time.Sleep(3 * ttl)
				assert.Zero(t, w.heldInStore(), "keys held")
			})
		})
	}
}
