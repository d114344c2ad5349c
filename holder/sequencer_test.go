package holder_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// The calls on one lease take turns. Each test delays a renewal at the store, so that the calls after it have
// to queue. fence(err) formats why a lease is not held, as "reason, cause".

// overlapping starts each call once the previous one has blocked, and returns their errors.
func overlapping(t *testing.T, calls ...func() error) []error {
	t.Helper()
	errs := make([]error, len(calls))
	done := make(chan struct{})
	for i, call := range calls {
		go func() {
			errs[i] = call()
			done <- struct{}{}
		}()
		synctest.Wait()
	}
	for range calls {
		<-done
	}
	return errs
}

func TestLeaseRequestsAreSerializedInCallOrder(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayBefore: 5 * time.Millisecond})
		renew := func() error { return l.Renew(t.Context()) }
		release := func() error { return l.Release(t.Context()) }
		forget := func() error { return l.Forget(t.Context()) }
		errs := overlapping(t, renew, renew, forget, renew, release, renew)
		for _, err := range errs[:5] {
			require.NoError(t, err, "call up to the release")
		}
		assert.Equal(t, "lease_released, released", fence(errs[5]), "call after the release")
		assert.Equal(t, "acquire:1 renew:1 renew:1 forget:1 renew:1 release:1", history(t, w.memory, testKey), "history")
		assert.EqualValues(t, 1, w.faulty.MaxInFlight(), "concurrent requests")
	})
}

func TestQueuedRenewIsNotSentAfterLoss(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		w.advance(ttl)
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{DelayBefore: 5 * time.Millisecond})
		renew := func() error { return l.Renew(t.Context()) }
		errs := overlapping(t, renew, renew)
		wantCode(t, "the first", errs[0], lease.CodeLost)
		assert.Equal(t, "lease_lost, expired", fence(errs[1]), "the second")
		assert.Equal(t, 1, w.faulty.Calls(leasetest.Renew), "requests")
	})
}

func TestReleaseFencesWhileQueued(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayBefore: 5 * time.Millisecond})
		errs := overlapping(t,
			func() error { return l.Renew(t.Context()) },
			func() error { return l.Release(t.Context()) },
			l.Check)
		assert.Equal(t, "lease_released, released", fence(errs[2]), "check while the release is queued")
		require.NoError(t, errs[0], "renew")
		require.NoError(t, errs[1], "release")
	})
}

func TestQueuedRequestTimeoutDoesNotBlockNext(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayAfter: 100 * time.Millisecond})
		short, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		errs := overlapping(t,
			func() error { return l.Renew(t.Context()) },
			func() error { return l.Renew(short) },
			func() error { return l.Renew(t.Context()) })
		require.NoError(t, errs[0], "the first")
		wantCode(t, "renew that timed out", errs[1], lease.CodeUnavailable)
		if !errors.Is(errs[1], context.DeadlineExceeded) {
			t.Errorf("Renew = %v, want DeadlineExceeded", errs[1])
		}
		require.NoError(t, errs[2], "the last")
		assert.Equal(t, 2, w.faulty.Calls(leasetest.Renew), "requests")
	})
}

func TestQueuedForgetIsNotSentAfterDeadline(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{DelayBefore: time.Millisecond, Err: lease.ErrUnavailable})
		errs := overlapping(t,
			func() error { return l.Renew(t.Context()) },
			func() error { return l.Forget(t.Context()) },
			func() error { w.advanceClocks(window); return nil })
		assert.Equal(t, "lease_expired_locally, unreachable", fence(errs[1]), "forget")
		assert.Zero(t, w.faulty.Calls(leasetest.Forget), "requests")
	})
}
