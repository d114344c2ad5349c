package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// At time 10, session 1 has just expired, and session 2 lasts until 20. Each change bypasses the rules, and
// must be rejected as a violation of an invariant.
func TestSessionInvariants(t *testing.T) {
	at := func(id lease.SessionID, until lease.Instant) session {
		return session{Session: lease.Session{ID: id, Owner: "x", Until: until, Leases: 1}}
	}
	record := func(owner string, epoch uint64, id lease.SessionID) *stored {
		return &stored{record: lease.Record{Key: "k", Owner: owner, Epoch: epoch, Session: id}}
	}
	expired := at(1, 10)
	live := at(2, 20)
	stolen := at(2, 20)
	stolen.Identity = "thief"
	b := newBatchState(priorState{}, meta{now: 10, lastSession: 2, baseEpoch: 1}, entry{})
	b.sessions.put(expired)
	b.sessions.put(live)
	for name, err := range map[string]error{
		"reuse an ID":          b.createSession(live),
		"resume":               b.updateSession(expired, at(1, 20)),
		"shorten":              b.updateSession(live, at(2, 19)),
		"change the identity":  b.updateSession(live, stolen),
		"grant":                b.write(record("x", 1, 2), change{op: lease.OpAcquire, after: record("y", 2, 0)}),
		"retire":               b.write(record("x", 1, 2), change{op: lease.OpRetire}),
		"keep after a release": b.write(record("x", 1, 2), change{op: lease.OpRelease, after: record("x", 1, 2)}),
		"attach when expired":  b.write(record("x", 1, 0), change{op: lease.OpRenew, after: record("x", 1, 1)}),
		"attach another owner": b.write(record("y", 1, 0), change{op: lease.OpRenew, after: record("y", 1, 2)}),
	} {
		require.ErrorContains(t, err, "invariant violated: session", name)
	}
}
