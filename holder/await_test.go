package holder_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover waiting for a key, and closing a holder. withLiveHarness runs a test in virtual time, with
// an in-memory store into which w.faulty injects faults. fence(err) formats why a lease is not held, as
// "reason, cause".

func TestCloseFencesWithoutReleasing(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var changes recorder
		h := w.holder("r1", lease.NewSystemClock(), changes.states)
		l := acquire(t, h, testKey)
		work := l.Context()
		h.Close()
		h.Close()
		assert.Equal(t, "holder_closed, closed", fence(l.Check()), "check")
		assert.Equal(t, "holder_closed, closed", fence(context.Cause(work)), "context")
		assert.Equal(t, "held; closed", changes.String(), "changes, all delivered")
		if w.record().Remaining == 0 {
			t.Error("Close released the lease")
		}
		_, err := h.Acquire(t.Context(), "another")
		wantCode(t, "acquire", err, lease.CodeUnavailable)
		assert.Empty(t, history(t, w.memory, "another"), "history of the other key")
		require.NoError(t, l.Release(t.Context()))
		assert.Zero(t, w.record().Remaining, "remaining at the store")
	})
}

func TestCloseCancelsPendingAcquires(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.hold("r0", lease.NewSystemClock())
		h := w.holder("r1", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: time.Hour})
		ended := make(chan error)
		go func() { _, err := h.Await(t.Context(), testKey); ended <- err }()
		go func() { _, err := h.Acquire(t.Context(), "other"); ended <- err }()
		time.Sleep(3 * ttl)
		h.Close()
		for range 2 {
			if err := <-ended; err == nil || !strings.Contains(err.Error(), "closed") {
				t.Errorf("acquire during Close = %v, want an error that the holder is closed", err)
			}
		}
	})
}

func TestAwaitAcquiresAfterRelease(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		first := w.hold("r1", lease.NewSystemClock())
		time.AfterFunc(time.Minute, func() { _ = first.Release(context.Background()) })
		h := w.holder("r2", lease.NewSystemClock())
		start := time.Now()
		l, err := h.Await(t.Context(), testKey)
		require.NoError(t, err, "await")
		assert.EqualValues(t, 2, l.Epoch(), "epoch")
		if took := time.Since(start); took < time.Minute || took > time.Minute+ttl/3 {
			t.Errorf("Await took %v, want about a minute", took)
		}
		if n := w.faulty.Calls(leasetest.Acquire); n > 40 {
			t.Errorf("Await sent %d requests in a minute, want at most 40", n)
		}
	})
}

func TestAwaitAcquiresSoonAfterExpiry(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		dead := w.holder("r1", lease.NewSystemClock())
		acquire(t, dead, testKey)
		dead.Close()
		start := time.Now()
		_, err := w.holder("r2", lease.NewSystemClock()).Await(t.Context(), testKey)
		require.NoError(t, err, "await")
		if took := time.Since(start); took < ttl || took > ttl+ttl/8 {
			t.Errorf("Await took %v, want about one TTL", took)
		}
	})
}

// The first grant arrives only at its deadline. Await releases it, and acquires the key again.
func TestAwaitRetriesAfterLateGrant(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		late := window
		w.faulty.AfterAcquire(func(lease.Result) { time.Sleep(late); late = 0 })
		l, err := w.holder("r1", lease.NewSystemClock()).Await(t.Context(), testKey)
		require.NoError(t, err, "await")
		assert.EqualValues(t, 2, l.Epoch(), "epoch")
	})
}

func TestAwaitEndsWithItsContext(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.hold("r1", lease.NewSystemClock())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := w.holder("r2", lease.NewSystemClock()).Await(ctx, testKey)
		wantCode(t, "await", err, lease.CodeHeld)
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Await = %v, want DeadlineExceeded", err)
		}
	})
}

func TestAwaitReportsCurrentOwner(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		first := w.hold("r1", lease.NewSystemClock())
		var observed recorder
		waiting := holder.WithWaitObserver(func(held lease.HeldError) { observed.add(held.Record.Owner) })
		time.AfterFunc(time.Minute, func() { _ = first.Release(context.Background()) })
		_, err := w.holder("r2", lease.NewSystemClock()).Await(t.Context(), testKey, waiting)
		require.NoError(t, err, "await")
		assert.Equal(t, "r1", observed.String(), "observed owners")
	})
}

// The first attempt is granted, but its response is lost. No later failure may claim that the key was not
// granted.
func TestAcquireOutcomeStaysUnknownAfterLostResponse(t *testing.T) {
	for what, later := range map[string]leasetest.Fault{
		"overloaded":              {Err: &lease.ExhaustedError{Resource: "calls", Limit: 1}},
		"closed before the retry": {DelayBefore: time.Hour},
	} {
		withLiveHarness(t, func(t *testing.T, w *harness) {
			h := w.holder("r1", lease.NewSystemClock())
			w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
			w.faulty.FailAll(leasetest.Acquire, later)
			defer time.AfterFunc(time.Second, h.Close).Stop()
			_, err := h.Acquire(t.Context(), testKey)
			wantCode(t, what, err, lease.CodeOutcomeUnknown)
		})
	}
}

// The store asks for a delay of a minute, to which the holder adds up to 50% of jitter.
func TestAcquireHonoursRetryAfter(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		began := time.Now()
		limited := &lease.ExhaustedError{RetryAfter: time.Minute}
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{Err: limited})
		_, err := h.Acquire(t.Context(), testKey)
		if took := time.Since(began); err != nil || took < time.Minute || took > 90*time.Second {
			t.Errorf("Acquire = %v after %v, want success after 60s to 90s", err, took)
		}
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{Err: protocol.KeepUnknown(lease.ErrOutcomeUnknown, limited)})
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{Err: limited})
		defer time.AfterFunc(2*time.Minute, h.Close).Stop()
		_, err = h.Acquire(t.Context(), "other")
		wantCode(t, "limited after a lost response", err, lease.CodeOutcomeUnknown)
	})
}
