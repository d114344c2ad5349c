package core_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/lease"
)

// The core is the holder's logic, without I/O or a clock. Each of these tests checks one of its rules in a [world]: a
// core and a model of the cluster, driven step by step. w.pause lets time pass without any requests. A renewal takes
// three steps, so that a test can put other events between them:
//
//	r := w.core.Renew(&l.Lease)            the core starts the renewal
//	outcome := w.renew(w.core.Request(r))  the cluster applies it
//	w.core.Renewed(r, outcome)             the core gets the response

// withAttached returns a world with one lease, which is attached to a session.
func withAttached(t *testing.T) (*world, *held) {
	w := newWorld(t, 1)
	w.attach(1)
	return w, w.leases[0]
}

// The holder has given up its only lease, and the unused session is one nanosecond from its deadline. The core must
// drop the session when that nanosecond passes. It must also drop it at a new grant, because the session would not last
// until its next renewal. Without a session, SessionDeadline is 0.
func TestIdleSessionIsDropped(t *testing.T) {
	for _, reacquire := range []bool{false, true} {
		w, l := withAttached(t)
		w.step("give up", func() { w.core.GiveUp(&l.Lease); l.stopped = true })
		w.pause(w.core.SessionDeadline() - w.now - 1)
		if reacquire {
			w.grantMany(1)
		} else {
			w.pause(1)
		}
		require.Zero(t, w.core.SessionDeadline(), "reacquire: %v", reacquire)
	}
}

// A renewal normally names the session, to attach its lease. It must not do so once that session has expired.
func TestRenewalDoesNotNameAnExpiredSession(t *testing.T) {
	w, l := withAttached(t)
	w.pause(ttl)
	require.Zero(t, w.core.Request(w.core.Renew(&l.Lease)).Session)
}

// Two renewals overlap. The rejection of the first arrives after the second has succeeded, so it is out of date.
func TestRejectionBeforeASuccessIsIgnored(t *testing.T) {
	w := newWorld(t, 1)
	l := w.grantMany(1)[0]
	first := w.core.Renew(&l.Lease)
	second := w.core.Renew(&l.Lease)
	require.NoError(t, w.core.Renewed(second, w.renew(w.core.Request(second))))
	require.Error(t, w.core.Renewed(first, lease.Outcome{Err: &lease.ForbiddenError{}}))
	require.NoError(t, l.Rejection())
}

// The holder would normally release an evicted lease. If it then learns that the cluster was rolled back, it must count
// the lease as lost instead: the cluster may have granted the same epoch again, and a release could end that new lease.
func TestRollbackLeavesNoEvictedLeaseToRelease(t *testing.T) {
	w, l := withAttached(t)
	w.release(l.grant, ttl) // in the model, this is an eviction: the lease ends, but its key stays taken
	r := w.core.Renew(&l.Lease)
	require.Error(t, w.core.Renewed(r, w.renew(w.core.Request(r))))
	require.Equal(t, core.Evicted, w.core.View(&l.Lease).Phase)
	w.core.RolledBack()
	require.Equal(t, core.Lost, w.core.View(&l.Lease).Phase)
}

// The response to a session's renewal lists the keys that have left the session. Here that list takes two responses,
// and the holder has only the first, so it cannot count on the renewal yet. The cluster has extended the lease all the
// same, and ExpiresWithin, which says how long the cluster may keep the lease, must include that extension.
func TestExpiresWithinCoversADeferredRenewal(t *testing.T) {
	w, l := withAttached(t)
	w.sessions[0].detached = []string{"two", "pages"} // the model lists one key per response
	w.pause(ttl / 2)
	w.send()
	w.flush()
	require.GreaterOrEqual(t, w.core.ExpiresWithin(&l.Lease), l.grant.end()-w.now)
}

// A successful response extends the lease only if it names the lease's own owner and epoch.
func TestRenewalOfAnotherGrantIsNotCounted(t *testing.T) {
	for name, change := range map[string]func(*lease.Record){
		"later epoch":   func(r *lease.Record) { r.Epoch++ },
		"earlier epoch": func(r *lease.Record) { r.Epoch-- },
		"another owner": func(r *lease.Record) { r.Owner = "other" },
	} {
		w := newWorld(t, 1)
		l := w.grantMany(1)[0]
		deadline := l.view.Deadline
		w.pause(time.Second)
		r := w.core.Renew(&l.Lease)
		outcome := w.renew(w.core.Request(r))
		change(&outcome.Result.Record)
		require.ErrorIs(t, w.core.Renewed(r, outcome), lease.ErrOutcomeUnknown, name)
		require.Equal(t, deadline, l.view.Deadline, name)
	}
}

// The cluster takes a forgotten lease out of its session. The holder must stop counting on the session as soon as the
// forget may have been applied, and renew the lease individually, which attaches it again.
func TestForgetDetachesTheLease(t *testing.T) {
	for name, err := range map[string]error{"success": nil, "unknown outcome": lease.ErrOutcomeUnknown} {
		w, l := withAttached(t)
		require.True(t, l.view.Attached, name)
		l.grant.detach()
		w.core.Forgotten(&l.Lease, lease.Outcome{Err: err})
		require.False(t, l.view.Attached, name)
		w.run(2 * ttl)
		require.True(t, l.view.Attached, name)
		require.Nil(t, l.view.Fence, name)
	}
}

// A forget, which declares the key's data erased, takes the lease out of its session. If its outcome is unknown, a
// renewal is due immediately, to find out. The response to a renewal from before the forget must not postpone that.
func TestRenewalBeforeADetachmentDoesNotPostponeTheNext(t *testing.T) {
	w, l := withAttached(t)
	r := w.core.Renew(&l.Lease)
	w.core.Forgotten(&l.Lease, lease.Outcome{Err: lease.ErrOutcomeUnknown})
	require.NoError(t, w.core.Renewed(r, w.renew(w.core.Request(r))))
	require.Equal(t, w.now, w.core.Next()) // the core has work to do now
}

// A release keeps the key for the minimum time plus 1% for drift, and for a margin if its work may still be running.
func TestReleaseKeepsTheKeyAtEveryScale(t *testing.T) {
	for _, d := range []time.Duration{lease.MinTTL, 1999 * time.Millisecond, time.Hour, 23 * time.Hour} {
		w := scale{ttl: d, margin: d / 5, pageSize: 1}.newWorld(t, 1)
		for i, unsupervised := range []bool{false, true} {
			l := &held{grant: w.cluster.acquire(fmt.Sprint(i), d)}
			l.Lease = core.Lease{Key: l.grant.key, Epoch: l.grant.epoch, Handle: l}
			require.True(t, w.core.Grant(&l.Lease, core.Acquire{Began: w.now, TTL: d, Unsupervised: unsupervised}, w.result(l.grant)))
			require.Equal(t, time.Duration(i)*d/5, w.core.ReleaseRequest(&l.Lease).Keep, "TTL %v", d)
			w.core.KeepFor(&l.Lease, d)
			require.Equal(t, d+d/100, w.core.ReleaseRequest(&l.Lease).Keep, "at least %v", d)
		}
	}
}
