package core_test

import (
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover the limits on the requests of a holder with very many leases. The core does no I/O: the test calls
// TakeRequests for the requests that are due, and reports their results. Next returns when more work is due. A world
// (core_test.go) simulates the cluster and the clock, and w.pause advances that clock.

// grantMany gives the core n leases. It does not add them to w.leases, because checking them all after every event
// would take too long.
func (w *world) grantMany(n int) []*held {
	leases := make([]*held, n)
	for i := range leases {
		g := &grant{key: "many/" + strconv.Itoa(i), epoch: uint64(len(w.grants) + 1), ownUntil: w.now + ttl}
		l := &held{grant: g}
		l.Lease = core.Lease{Key: g.key, Epoch: g.epoch, Handle: l}
		w.grants = append(w.grants, g)
		leases[i] = l
		w.core.Grant(&l.Lease, core.Acquire{Began: w.now, TTL: ttl}, w.result(g))
	}
	return leases
}

// There are 34 batches to renew, but only 32 may be in flight. The next becomes due when one of them returns.
func TestBatchesInFlightAreLimited(t *testing.T) {
	w := newWorld(t, 1)
	w.grantMany(34 * lease.MaxBatchRenew)
	w.pause(ttl / 2) // all renewals are due
	batches := w.core.TakeRequests().Batches
	require.Equal(t, 32, len(batches))
	require.Greater(t, w.core.Next(), w.now)

	failures := slices.Repeat([]lease.Outcome{{Err: lease.ErrUnavailable}}, lease.MaxBatchRenew)
	w.core.BatchRenewed(batches[0], failures)
	require.Equal(t, w.now, w.core.Next())
	require.Equal(t, 1, len(w.core.TakeRequests().Batches))
}

// A session must not keep a released lease alive. So after the user gives up a lease, the renewal of the session
// "carries" its release, up to MaxBatchRelease per request. If more releases are waiting, the next renewal must follow
// immediately.
//
// The user gives up two full batches of leases, and two more. One of the leases still has a call in flight, which its
// release must not overtake. So that release waits until the lease's deadline.
func TestSessionCarriesReleasesInConsecutiveBatches(t *testing.T) {
	w := newWorld(t, 1)
	leases := w.grantMany(2*lease.MaxBatchRelease + 2)
	w.attach(1) // acquires one more lease, and runs until all are attached to the session

	require.NoError(t, w.core.BeginCall(&leases[0].Lease, lease.OpRenew)) // this call never returns
	for _, l := range leases {
		w.core.GiveUp(&l.Lease)
	}

	// carried completes the session renewal that must be due, and returns how many releases it has carried.
	carried := func() int {
		r := w.core.TakeRequests().Session
		require.NotNil(t, r)
		// Do not apply the releases. The response would report their keys as having left the session, which would also
		// make the next renewal due. The waiting releases alone must cause that.
		result, err := w.renewSession(lease.RenewSessionRequest{Session: r.Request.Session}, ttl)
		require.NoError(t, w.core.SessionRenewed(r, result, err))
		return len(r.Request.Releases)
	}
	w.pause(w.core.Next() - w.now) // until the first renewal is due
	require.Equal(t, []int{lease.MaxBatchRelease, lease.MaxBatchRelease, 1}, []int{carried(), carried(), carried()})

	w.pause(ttl - margin) // past the deadline of leases[0]
	require.Equal(t, 1, carried(), "a call that hangs delays a release only until the deadline")
}
