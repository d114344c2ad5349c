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
// in virtual time, with an in-memory store into which w.faulty injects faults. A DelayAfter of an hour means
// that the store applies the request, but its response never arrives. WithAtLeast(time.Hour) makes the grant so
// long that only a release can free the key.

func timeout(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// The outer table has the ways to give up on a call, and the inner one what the application does next. In every
// combination, the key must end up free.
func TestCanceledCallLeavesNoKeyHeld(t *testing.T) {
	type step func(*testing.T, *harness, *holder.Holder)
	for call, giveUp := range map[string]step{
		"acquire": func(t *testing.T, w *harness, h *holder.Holder) {
			w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour})
			w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
			_, err := h.Acquire(timeout(t, time.Second), testKey, holder.WithAtLeast(time.Hour))
			wantCode(t, "acquire", err, lease.CodeOutcomeUnknown)
		},
		"await": func(t *testing.T, w *harness, h *holder.Holder) {
			w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour})
			_, err := h.Await(timeout(t, time.Second), testKey)
			wantCode(t, "await", err, lease.CodeOutcomeUnknown)
		},
		"run": func(t *testing.T, w *harness, h *holder.Holder) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			w.faulty.AfterAcquire(func(lease.Result) { cancel() })
			err := h.Run(ctx, testKey, func(context.Context, *holder.Lease) error { return errWork }, holder.WithAtLeast(time.Hour))
			assert.ErrorIs(t, err, context.Canceled, "canceled")
		},
		"release": func(t *testing.T, _ *harness, h *holder.Holder) {
			wantCode(t, "release", acquire(t, h, testKey).Release(timeout(t, time.Millisecond)), lease.CodeUnavailable)
		},
		"deferred release": func(t *testing.T, _ *harness, h *holder.Holder) {
			require.NoError(t, acquire(t, h, testKey).Release(timeout(t, 0)))
		},
	} {
		for next, then := range map[string]step{
			"continue": func(*testing.T, *harness, *holder.Holder) { time.Sleep(time.Second) },
			"retry": func(t *testing.T, _ *harness, h *holder.Holder) {
				require.NoError(t, acquire(t, h, testKey).Release(t.Context()))
			},
			"close":    func(_ *testing.T, _ *harness, h *holder.Holder) { h.Close() },
			"shutdown": func(t *testing.T, _ *harness, h *holder.Holder) { require.NoError(t, h.Shutdown(timeout(t, 0))) },
		} {
			t.Run(call+"/"+next, func(t *testing.T) {
				withLiveHarness(t, func(t *testing.T, w *harness) {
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
		_, err := h.Acquire(timeout(t, time.Second), testKey, holder.WithAtLeast(time.Hour))
		wantCode(t, "acquire", err, lease.CodeOutcomeUnknown)
		began := time.Now()
		wantCode(t, "shut down", h.Shutdown(t.Context()), lease.CodeOutcomeUnknown)
		assert.Equal(t, ttl, time.Since(began), "time to shut down")
	})
}

// The holder has an evicted lease, one whose release has failed, and an evicted one whose work is still
// running. Shutdown releases the first two immediately, and the third when its work returns.
func TestShutdownReleasesEvictedAndUnreleasedLeases(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("a", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: &lease.LostError{Record: lease.Record{Epoch: 1, Evicted: true}, Remaining: ttl}})
		wantCode(t, "renew", acquire(t, h, "evicted").Renew(t.Context()), lease.CodeLost)
		w.faulty.FailNext(leasetest.Release, leasetest.Fault{Err: lease.ErrUnavailable})
		wantCode(t, "release", acquire(t, h, "unreleased").Release(t.Context()), lease.CodeUnavailable)
		go func() {
			_ = h.Run(t.Context(), testKey, func(ctx context.Context, l *holder.Lease) error {
				err := l.Renew(ctx)
				time.Sleep(time.Second)
				assert.Equal(t, 1, w.heldInStore(), "keys taken while the work runs")
				return err
			})
		}()
		synctest.Wait()
		require.NoError(t, h.Shutdown(t.Context()))
		assert.Zero(t, w.heldInStore(), "keys held")
	})
}

func TestAbandonedGrantIsReleasedAfterOutage(t *testing.T) {
	for name, fail := range map[string]func(*leasetest.Faulty){
		"release fails": func(f *leasetest.Faulty) { f.FailNext(leasetest.Release, leasetest.Fault{Err: lease.ErrUnavailable}) },
		"slow failover": func(f *leasetest.Faulty) { f.FailNext(leasetest.Release, leasetest.Fault{DelayBefore: ttl / 2}) },
		"beyond a TTL":  func(f *leasetest.Faulty) { f.FailNext(leasetest.Acquire, leasetest.Fault{DelayBefore: 2 * ttl}) },
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour})
				fail(w.faulty)
				_, err := w.holder("a", lease.NewSystemClock()).Acquire(timeout(t, time.Second), testKey, holder.WithAtLeast(time.Hour))
				wantCode(t, "acquire", err, lease.CodeOutcomeUnknown)
				time.Sleep(3 * ttl)
				assert.Zero(t, w.heldInStore(), "keys held")
			})
		})
	}
}
