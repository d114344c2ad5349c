package holder_test

import (
	"context"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestASlowRequestDoesNotDelayRenewals(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", lease.NewSystemClock())
		held := l.Context()
		w.faulty.FailAll(leasetest.Forget, leasetest.Fault{DelayAfter: window - time.Second})
		time.Sleep(ttl / 4)
		succeed(t, "forget", l.Forget(t.Context()))
		succeed(t, "held", context.Cause(held))
	})
}

func TestSlowRenewalsOverlap(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		held := w.hold("r1", lease.NewSystemClock()).Context()
		for _, latency := range []time.Duration{ttl * 43 / 100, ttl * 60 / 100} { // sudden, then sustained
			w.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayAfter: latency})
			time.Sleep(10 * ttl)
			succeed(t, latency.String(), context.Cause(held))
		}
	})
}

func TestALateRenewalDoesNotUndoARelease(t *testing.T) {
	for _, fault := range []leasetest.Fault{{DelayBefore: ttl / 2}, {DelayAfter: ttl / 2}} {
		inLiveWorld(t, func(t *testing.T, w *harness) {
			l := w.hold("r1", lease.NewSystemClock())
			w.faulty.FailAll(leasetest.Renew, fault)
			time.Sleep(ttl * 4 / 10)
			start := time.Now()
			succeed(t, "release", l.Release(t.Context()))
			want(t, "release took", time.Since(start), 0)
			time.Sleep(ttl / 2)
			want(t, "fence", fence(l.Check()), "lease_released, released")
			want(t, "ended", l.Ended(), true)
		})
	}
}

func TestOneTryIsBounded(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", lease.NewSystemClock())
		for method, call := range map[leasetest.Method]func(context.Context) error{leasetest.Renew: l.Renew, leasetest.Forget: l.Forget} {
			succeed(t, "renew", l.Renew(t.Context()))
			w.faulty.FailNext(method, leasetest.Fault{DelayAfter: time.Hour})
			start := time.Now()
			wantCode(t, string(method), call(context.Background()), lease.CodeOutcomeUnknown)
			want(t, string(method)+" took", time.Since(start), window)
		}
	})
}

func TestAReleasedLeaseIsNotRenewed(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		l := acquire(t, h, aKey)
		w.faulty.Partition()
		wantCode(t, "release", l.Release(t.Context()), lease.CodeUnavailable)
		w.faulty.Heal()
		time.Sleep(3 * ttl)
		want(t, "renewals", w.faulty.Calls(leasetest.Renew), 0)
		want(t, "leases", h.Stats().Leases, 0)
	})
}

func TestReleaseGivesUpWhenTheLeaseHasEndedByItself(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Release, leasetest.Fault{DelayBefore: time.Hour})
		start := time.Now()
		wantCode(t, "release", l.Release(context.Background()), lease.CodeUnavailable)
		want(t, "took", time.Since(start), ttl)
	})
}

func TestARenewalThatCloseCancelsHasNotFailed(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		acquire(t, h, aKey)
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayBefore: time.Hour})
		time.Sleep(ttl * 4 / 10) // the first renewal is sent, and has time left
		want(t, "renewals", w.faulty.Calls(leasetest.Renew), 1)
		h.Close()
		want(t, "failed", h.Stats().Failed, 0)
	})
}
