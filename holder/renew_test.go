package holder_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover slow and failing renewals. withLiveHarness runs a test in virtual time, with an in-memory
// store into which w.faulty injects faults. The TTL is 10 s and the margin 2 s, which leaves a "window" of 8 s
// until the deadline. The first automatic renewal is sent after about a third of the TTL.

func TestSlowRequestDoesNotDelayRenewals(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", lease.NewSystemClock())
		held := l.Context()
		w.faulty.FailAll(leasetest.Forget, leasetest.Fault{DelayAfter: window - time.Second})
		time.Sleep(ttl / 4)
		require.NoError(t, l.Forget(t.Context()))
		require.NoError(t, context.Cause(held), "held")
	})
}

// The lease must stay held while responses become slow. Its deadline is 8 s after the previous renewal was sent, and
// the next renewal is sent at most 3.7 s after that one. So a sudden latency of 4.3 s just fits. Once renewals overlap,
// the holder sends them twice as often, and even 6 s fits.
func TestSlowRenewalsOverlap(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		held := w.hold("r1", lease.NewSystemClock()).Context()
		for _, latency := range []time.Duration{ttl * 43 / 100, ttl * 60 / 100} { // sudden, then sustained
			w.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayAfter: latency})
			time.Sleep(10 * ttl)
			require.NoError(t, context.Cause(held), latency.String())
		}
	})
}

// The lease is released while the request or the response of a renewal is delayed. Release must not wait for that
// renewal, and the lease must stay released when it completes.
func TestLateRenewalDoesNotUndoARelease(t *testing.T) {
	for _, fault := range []leasetest.Fault{{DelayBefore: ttl / 2}, {DelayAfter: ttl / 2}} {
		withLiveHarness(t, func(t *testing.T, w *harness) {
			l := w.hold("r1", lease.NewSystemClock())
			w.faulty.FailAll(leasetest.Renew, fault)
			time.Sleep(ttl * 4 / 10)
			start := time.Now()
			require.NoError(t, l.Release(t.Context()))
			assert.Zero(t, time.Since(start), "release took")
			time.Sleep(ttl / 2)
			assert.Equal(t, "lease_released, released", fence(l.Check()), "fence")
			assert.True(t, l.Ended(), "ended")
		})
	}
}

func TestAttemptTimesOut(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", lease.NewSystemClock())
		for method, call := range map[leasetest.Method]func(context.Context) error{leasetest.Renew: l.Renew, leasetest.Forget: l.Forget} {
			require.NoError(t, l.Renew(t.Context()))
			w.faulty.FailNext(method, leasetest.Fault{DelayAfter: time.Hour})
			start := time.Now()
			wantCode(t, string(method), call(context.Background()), lease.CodeOutcomeUnknown)
			assert.Equal(t, window, time.Since(start), string(method)+" took")
		}
	})
}

func TestReleasedLeaseIsNotRenewed(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		l := acquire(t, h, testKey)
		w.faulty.Partition()
		wantCode(t, "release", l.Release(t.Context()), lease.CodeUnavailable)
		w.faulty.Heal()
		time.Sleep(3 * ttl)
		assert.Zero(t, w.faulty.Calls(leasetest.Renew), "renewals")
		assert.Zero(t, h.Stats().Leases, "leases")
	})
}

func TestReleaseStopsRetryingAtExpiry(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Release, leasetest.Fault{DelayBefore: time.Hour})
		start := time.Now()
		wantCode(t, "release", l.Release(context.Background()), lease.CodeUnavailable)
		assert.Equal(t, ttl, time.Since(start), "took")
	})
}

func TestRenewalCanceledByCloseIsNotFailure(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		acquire(t, h, testKey)
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayBefore: time.Hour})
		time.Sleep(ttl * 4 / 10) // the first renewal is sent, and has time left
		assert.Equal(t, 1, w.faulty.Calls(leasetest.Renew), "renewals")
		h.Close()
		assert.Zero(t, h.Stats().Failed, "failed")
	})
}
