package client

import (
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// pollBudget keeps a [wait], an Acquire that waits for its key, from piling polls onto a slow cluster.
//
// A wait sends each poll before the previous one ends, so that it never leaves the key's queue. That is free
// while the cluster responds on time that the key is held. Otherwise, a poll that is sent while another may
// still get its response counts as a hedge. It then costs a token from the client's limited budget for hedges;
// see hedge.go.
//
// A poll whose response does not come on time has two results: an "overdue" one while it is still open, and a
// "late" one when it ends. pollBudget is not safe for concurrent use.
type pollBudget struct {
	conns        *conns
	open         map[int]pollResult // the polls in flight, by number; the wait adds them
	newestResult int                // the highest number of a poll with a result
	queued       bool               // poll newestResult has reported on time that the key is held
	paid         bool               // the latest poll took a token
	denied       bool               // a poll is due, but had no token; the wait reads this
}

// charge takes a token if the next poll is a hedge, and reports whether the wait may send that poll now.
func (b *pollBudget) charge() (allowed bool) {
	hedge := !b.queued && b.expectsResponse()
	if hedge {
		paid := b.conns.hedges.spend(1)
		if !paid {
			b.denied = true
			return false
		}
	}
	b.denied = false
	b.paid = hedge
	return true
}

// expectsResponse reports whether a poll is open at a node that may be working on it.
func (b *pollBudget) expectsResponse() bool {
	for _, p := range b.open {
		if !b.silent(p.conn.addr) {
			return true
		}
	}
	return false
}

// silent reports whether the node at addr seems to be dead: it has not responded since a poll was due, although
// another node has. One such poll is enough to discount all polls at addr. Waiting for each to become overdue
// could take another 10 s, the maximum length of a poll.
func (b *pollBudget) silent(addr string) bool {
	for _, p := range b.open {
		dueAt := p.began.Add(p.length)
		if p.conn.addr == addr && p.overdue && b.conns.silentSince(addr, dueAt) {
			return true
		}
	}
	return false
}

// noteResult records that a poll has ended or is overdue.
func (b *pollBudget) noteResult(r pollResult) {
	if r.overdue {
		b.open[r.number] = r
	} else {
		delete(b.open, r.number)
	}
	if r.number < b.newestResult { // a newer poll has already shown how the cluster is doing
		return
	}
	b.newestResult = r.number
	b.queued = !r.late && lease.CodeOf(wire.FromCall(r.grpcErr, wire.Mutates)) == lease.CodeHeld

	// If the cluster is responding on time after all, the latest poll was no duplicate: the wait needs it to stay
	// in the queue. So return its token.
	if b.queued && b.paid {
		b.paid = false
		b.conns.hedges.refund()
	}
}
