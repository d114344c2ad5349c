package holder_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover work that calls back into its own holder from inside Run, and so could wait for itself.
// withLiveHarness runs a test in virtual time, with an in-memory store into which w.faulty injects faults.

// Locks are not reentrant. A nested Run that waits for a key of the enclosing work would deadlock, so it fails with
// INVALID. It must not fail if anything can end the wait: a free slot (WithSlots makes the key a semaphore), a
// deadline, or an earlier release.
func TestNestedWaitFailsOnlyIfItCannotEnd(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		// nest calls Run for each key, inside the work of the previous key.
		var nest func(ctx context.Context, keys []string, options ...holder.RunOption) error
		nest = func(ctx context.Context, keys []string, options ...holder.RunOption) error {
			if len(keys) == 0 {
				return nil
			}
			work := func(ctx context.Context, _ *holder.Lease) error { return nest(ctx, keys[1:], options...) }
			return h.Run(ctx, keys[0], work, options...)
		}
		ctx := t.Context()
		wantCode(t, "own key", nest(ctx, []string{"a", "b", "a"}), lease.CodeInvalid)
		require.NoError(t, nest(ctx, []string{"a", "a"}, holder.WithSlots(2)), "second of two slots")
		wantCode(t, "third of two slots", nest(ctx, []string{"a", "a", "a"}, holder.WithSlots(2)), lease.CodeInvalid)

		require.NoError(t, h.Run(ctx, "a", func(ctx context.Context, l *holder.Lease) error {
			limited, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			require.ErrorIs(t, nest(limited, []string{"a"}), context.DeadlineExceeded)
			require.NoError(t, l.Release(ctx))
			return nest(context.WithoutCancel(ctx), []string{"a"})
		}), "after the release")
	})
}

// slowReleaser gives up on a release if its context ends first.
type slowReleaser struct{ lease.Store }

func (s slowReleaser) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	time.Sleep(time.Millisecond)
	if ctx.Err() != nil {
		return lease.Result{}, lease.ErrUnavailable
	}
	return s.Store.Release(ctx, req)
}

// Release cancels the lease's context. If the caller passes that very context, the release must still reach the store.
func TestReleaseOutlastsTheContextThatItCancels(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := newHolder(t, slowReleaser{w.memory}, holder.Config{Clock: lease.NewSystemClock()})
		require.NoError(t, h.Run(t.Context(), testKey, func(ctx context.Context, l *holder.Lease) error { return l.Release(ctx) }))
		l := acquire(t, h, testKey)
		require.NoError(t, l.Release(l.Context()))
	})
}

// Shutdown cannot release the lease of the work that calls it, and says so. It releases the other lease, and
// Run releases its own when the work returns.
func TestShutdownInWorkReleasesAllLeases(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		acquire(t, h, "other")
		err := h.Run(t.Context(), testKey, func(ctx context.Context, _ *holder.Lease) error {
			w.faulty.Partition() // so that the releases outlast ctx
			time.AfterFunc(100*time.Millisecond, w.faulty.Heal)
			return h.Shutdown(ctx)
		})
		require.ErrorAs(t, err, new(*holder.NotReleasedError))
		require.Equal(t, "acquire:1 release:1", history(t, w.memory, "other"))
		require.Zero(t, w.record().Remaining)
	})
}

// The work waits for its own key, and then for a shutdown. The holder recognizes nested calls by their context, but
// these use an unrelated one. So it cannot reject them, and only warns when they take long.
func TestHolderWarnsOfCallersThatMayWaitForThemselves(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		logged := captureDefaultLog(t)
		h := w.holder("r1", lease.NewSystemClock())
		unrelated := func() context.Context {
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
			t.Cleanup(cancel)
			return ctx
		}
		require.Error(t, h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error {
			_, err := h.Await(unrelated(), testKey)
			require.Error(t, err)
			return h.Shutdown(unrelated())
		}))
		require.Contains(t, logged.String(), "not reentrant")
		wantLogged(t, logged, 1, "Shutdown is still waiting")
	})
}
