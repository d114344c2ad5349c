package client

import (
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// pollBudget keeps a [wait] from piling polls onto a slow cluster. Once the leader has confirmed that the
// caller is queued, the next poll is free. A poll that is sent while another may still get its response is
// otherwise a hedge, and costs a token of the client's hedge budget: see docs/reference/write-a-client.md.
// It is not safe for concurrent use.
type pollBudget struct {
	conns  *conns
	open   map[int]pollResult // by number, including overdue polls
	newest int                // the highest number of a poll with a result
	queued bool               // that poll reported on time that the key is held
	paid   bool               // the latest poll took a token
	denied bool               // a poll is due, but had no token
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

// silent reports whether any overdue poll shows that addr is silent. A longer poll at the same address
// may be 10 s from being overdue itself.
func (b *pollBudget) silent(addr string) bool {
	for _, p := range b.open {
		if p.conn.addr == addr && p.overdue && b.conns.silentSince(addr, p.began.Add(p.length)) {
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
	if r.number < b.newest {
		return
	}
	b.newest = r.number
	b.queued = !r.late && lease.CodeOf(wire.FromCall(r.failed, wire.Mutates)) == lease.CodeHeld
	if b.queued && b.paid { // the wait needs that poll to stay in the queue
		b.paid = false
		b.conns.hedges.refund()
	}
}
