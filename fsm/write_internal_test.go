package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// A batchState checks every change against invariants, in case the lease rules have a bug. This test bypasses the
// rules, and makes changes to sessions and attached leases that must all be rejected.
//
// The time is 10. Session 1 has just expired, and session 2 lasts until 20. Both belong to the owner x.
func TestSessionInvariants(t *testing.T) {
	const standalone, expiredID, liveID lease.SessionID = 0, 1, 2
	sessionUntil := func(id lease.SessionID, until lease.Instant) session {
		return session{ID: id, Owner: "x", Until: until, Leases: 1}
	}
	record := func(owner string, epoch uint64, id lease.SessionID) *stored {
		return &stored{record: lease.Record{Key: "k", Owner: owner, Epoch: epoch, Session: id}}
	}
	expired := sessionUntil(expiredID, 10)
	live := sessionUntil(liveID, 20)
	stolen := sessionUntil(liveID, 20)
	stolen.Identity = "thief"
	b := newBatchState(priorState{}, meta{now: 10, lastSession: liveID, baseEpoch: 1}, entry{})
	b.sessions.put(expired)
	b.sessions.put(live)

	// write changes the record of the key from before to after.
	write := func(op lease.Op, before, after *stored) error { return b.write(before, change{op: op, after: after}) }
	for name, err := range map[string]error{
		"reuse an ID":         b.createSession(live),
		"resume":              b.updateSession(expired, sessionUntil(expiredID, 20)),
		"shorten":             b.updateSession(live, sessionUntil(liveID, 19)),
		"change the identity": b.updateSession(live, stolen),

		// A lease that is attached to the live session is replaced, deleted, or released without being detached.
		"grant":                write(lease.OpAcquire, record("x", 1, liveID), record("y", 2, standalone)),
		"retire":               write(lease.OpRetire, record("x", 1, liveID), nil),
		"keep after a release": write(lease.OpRelease, record("x", 1, liveID), record("x", 1, liveID)),

		"attach when expired":  write(lease.OpRenew, record("x", 1, standalone), record("x", 1, expiredID)),
		"attach another owner": write(lease.OpRenew, record("y", 1, standalone), record("y", 1, liveID)),
	} {
		require.ErrorContains(t, err, "invariant violated: session", name)
	}
}
