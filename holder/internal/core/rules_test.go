package core_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/lease"
)

// Each of these tests checks one rule of the core in a [world]: a core and a model of the cluster, driven step
// by step. w.pause lets time pass without any requests, and w.renew has the cluster apply a renewal.

// withAttached returns a world with one attached lease.
func withAttached(t *testing.T) (*world, *held) {
	w := newWorld(t, 1)
	w.attach(1)
	return w, w.leases[0]
}

// A session without leases is one nanosecond from its deadline. Either that nanosecond or a new grant drops it.
func TestIdleSessionIsDropped(t *testing.T) {
	for _, reacquire := range []bool{false, true} {
		w, l := withAttached(t)
		w.step("give up", func() { w.core.GiveUp(&l.Lease); l.stopped = true })
		w.pause(w.core.SessionDeadline() - w.now - 1)
		if reacquire { // the session would not last until the first round
			w.grantMany(1)
		} else {
			w.pause(1)
		}
		require.Zero(t, w.core.SessionDeadline(), "reacquire: %v", reacquire)
	}
}

func TestRenewalDoesNotNameAnExpiredSession(t *testing.T) {
	w, l := withAttached(t)
	w.pause(ttl)
	require.Zero(t, w.core.Request(w.core.Renew(&l.Lease)).Session)
}

func TestRejectionBeforeASuccessIsIgnored(t *testing.T) {
	w := newWorld(t, 1)
	l := w.grantMany(1)[0]
	first := w.core.Renew(&l.Lease)
	second := w.core.Renew(&l.Lease)
	require.NoError(t, w.core.Renewed(second, w.renew(w.core.Request(second))))
	require.Error(t, w.core.Renewed(first, lease.Outcome{Err: &lease.ForbiddenError{}}))
	require.NoError(t, l.Rejection())
}

func TestRollbackLeavesNoEvictedLeaseToRelease(t *testing.T) {
	w, l := withAttached(t)
	w.release(l.grant, ttl)
	r := w.core.Renew(&l.Lease)
	require.Error(t, w.core.Renewed(r, w.renew(w.core.Request(r))))
	require.Equal(t, core.Evicted, w.core.View(&l.Lease).Phase)
	w.core.RolledBack()
	require.Equal(t, core.Lost, w.core.View(&l.Lease).Phase)
}

// The cluster extends the session, but the holder cannot count that yet: it has only one of two pages of
// detachments.
func TestExpiresWithinCoversADeferredRenewal(t *testing.T) {
	w, l := withAttached(t)
	w.sessions[0].detached = []string{"two", "pages"}
	w.pause(ttl / 2)
	w.send()
	w.flush()
	require.GreaterOrEqual(t, w.core.ExpiresWithin(&l.Lease), l.grant.end()-w.now)
}

// A forget with an unknown outcome makes a renewal due immediately. The response to an older one must not undo
// that.
func TestRenewalBeforeADetachmentDoesNotPostponeTheNext(t *testing.T) {
	w, l := withAttached(t)
	r := w.core.Renew(&l.Lease)
	w.core.Forgotten(&l.Lease, lease.Outcome{Err: lease.ErrOutcomeUnknown})
	require.NoError(t, w.core.Renewed(r, w.renew(w.core.Request(r))))
	require.Equal(t, w.now, w.core.Next())
}
