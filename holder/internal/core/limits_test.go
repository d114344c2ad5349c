package core_test

import (
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/lease"
)

// grantMany grants n leases that the world does not check, which would take too long.
func (w *world) grantMany(n int) []*held {
	leases := make([]*held, n)
	for i := range leases {
		g := &grant{key: "many/" + strconv.Itoa(i), epoch: uint64(len(w.grants) + 1), own: w.now + ttl}
		l := &held{grant: g}
		l.Lease = core.Lease{Key: g.key, Epoch: g.epoch, Handle: l}
		w.grants, leases[i] = append(w.grants, g), l
		w.core.Grant(&l.Lease, core.Acquire{Began: w.now, TTL: ttl}, w.result(g))
	}
	return leases
}

// There are 34 batches to renew, but only 32 may be in flight. The next becomes due when one of them returns.
func TestBatchesInFlightAreLimited(t *testing.T) {
	w := newWorld(t, 1)
	w.grantMany(34 * lease.MaxBatchRenew)
	w.pause(ttl / 2)
	batches := w.core.TakeRequests().Batches
	require.Equal(t, 32, len(batches))
	require.Greater(t, w.core.Next(), w.now)
	w.core.BatchRenewed(batches[0], slices.Repeat([]lease.Outcome{{Err: lease.ErrUnavailable}}, lease.MaxBatchRenew))
	require.Equal(t, w.now, w.core.Next())
	require.Equal(t, 1, len(w.core.TakeRequests().Batches))
}

// The user gives up two full batches of leases and two more, whose releases the session's renewals must carry.
// One lease still has a call in flight, so its release is held back until its deadline.
func TestSessionCarriesReleasesInConsecutiveBatches(t *testing.T) {
	w := newWorld(t, 1)
	leases := w.grantMany(2*lease.MaxBatchRelease + 2)
	w.attach(1)
	require.NoError(t, w.core.BeginCall(&leases[0].Lease, lease.OpRenew))
	for _, l := range leases {
		w.core.GiveUp(&l.Lease)
	}
	carried := func() int {
		r := w.core.TakeRequests().Session
		require.NotNil(t, r)
		// Without the releases, no page of detachments asks for the next renewal.
		result, err := w.renewSession(lease.RenewSessionRequest{Session: r.Request.Session})
		require.NoError(t, w.core.SessionRenewed(r, result, err))
		return len(r.Request.Releases)
	}
	w.pause(w.core.Next() - w.now)
	require.Equal(t, []int{lease.MaxBatchRelease, lease.MaxBatchRelease, 1}, []int{carried(), carried(), carried()})
	w.pause(ttl - margin)
	require.Equal(t, 1, carried(), "a call that hangs delays a release only until the deadline")
}
