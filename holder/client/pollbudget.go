package client

import "time"

// pollBudget keeps a [wait], an Acquire that waits for its key, from piling polls onto a slow cluster.
//
// A poll is an acquire that the leader keeps open for a while. A wait sends each before the previous one ends, so that
// it never leaves the key's queue. That overlap is free while the polls return "held" on time. Otherwise, an
// overlapping poll counts as a hedge: a duplicate of a request that may still get its response. It then costs a token
// from the client's limited budget for hedges; see hedge.go.
//
// The wait calls charge() before it sends a poll, noteSent() when it does, and noteResult() with each result.
// pollBudget is not safe for concurrent use.
type pollBudget struct {
	conns *conns
	open  map[int]openPoll // by the poll's number, which counts from 1

	newestResult   int  // the highest number of a poll with a result
	clusterKeepsUp bool // that poll has reported on time that the key is held

	refundable bool // the latest poll took a token, which has not been returned
	denied     bool // the latest call of charge has returned false
}

// openPoll is a poll that was sent, and has not ended.
type openPoll struct {
	addr       string
	expectedAt time.Time // when the node should respond
	overdue    bool      // expectedAt has passed by so much that the wait counts the poll as failed
}

func newOpenPoll(p poll) openPoll {
	return openPoll{addr: p.conn.addr, expectedAt: p.began.Add(p.length)}
}

// charge takes a token if the next poll is a hedge, and reports whether the wait may send that poll now.
func (b *pollBudget) charge() (allowed bool) {
	hedge := !b.clusterKeepsUp && b.expectsResponse()
	if hedge {
		paid := b.conns.hedges.spend(1)
		if !paid {
			b.denied = true
			return false
		}
	}
	b.denied = false
	b.refundable = hedge
	return true
}

// expectsResponse reports whether a poll is open at a node that may be working on it.
func (b *pollBudget) expectsResponse() bool {
	for _, p := range b.open {
		if !b.seemsDead(p.addr) {
			return true
		}
	}
	return false
}

// seemsDead reports whether the node at addr has an overdue poll, and has been silent since that response was
// expected, although another node has responded. One such poll is enough: waiting for all polls at addr to become
// overdue could take another 10 s, the maximum length of a poll.
func (b *pollBudget) seemsDead(addr string) bool {
	for _, p := range b.open {
		if p.addr == addr && p.overdue && b.conns.silentSince(addr, p.expectedAt) {
			return true
		}
	}
	return false
}

// noteSent records that a poll is open.
func (b *pollBudget) noteSent(p poll) { b.open[p.number] = newOpenPoll(p) }

// noteResult records that a poll has ended, or that it is overdue and stays open.
func (b *pollBudget) noteResult(e pollEvent) {
	if e.kind == pollOverdue {
		p := newOpenPoll(e.poll)
		p.overdue = true
		b.open[e.number] = p
	} else {
		delete(b.open, e.number)
	}
	if e.number < b.newestResult { // a newer poll has already shown how the cluster is doing
		return
	}
	b.newestResult = e.number
	b.clusterKeepsUp = e.reportsHeldOnTime()

	// If the cluster is responding on time after all, the latest poll was no duplicate: the wait needs it to stay
	// in the queue. So return its token.
	if b.clusterKeepsUp && b.refundable {
		b.refundable = false
		b.conns.hedges.refund()
	}
}
