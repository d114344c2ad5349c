package client

import "time"

// pollBudget keeps an Acquire that waits for its key from piling requests onto a slow cluster.
//
// Such an Acquire, a [wait], sends a series of "polls": acquires that the leader keeps in the key's queue for a while.
// It sends each poll before the previous poll ends, so that it never leaves the queue. A healthy leader then ends the
// previous poll with "held". A slow leader does not, and without a limit the open polls would add to its load.
//
// So until the cluster has shown that it keeps up, an overlapping poll costs a token. The tokens are those that limit
// all of the client's duplicate requests, or "hedges"; see hedge.go. For example:
//
//  1. Poll 1 is free, because no other poll is open.
//  2. Poll 2 costs a token, because poll 1 is open, and nothing shows yet that the cluster keeps up.
//  3. Poll 1 returns "held" on time, so the token is refunded.
//  4. Poll 3 is free although poll 2 is open, because the cluster keeps up.
//
// The wait calls charge() before it sends a poll, noteSent() when it does, and noteResult() with each result.
// pollBudget is not safe for concurrent use.
type pollBudget struct {
	conns *conns
	open  map[int]openPoll // by the poll's number, which counts from 1

	newestResult   int  // the number of the newest poll that has ended or become overdue
	clusterKeepsUp bool // that poll has returned "held" on time

	refundable bool // the poll that was sent last took a token, which has not been refunded
	denied     bool // the wait is holding back a poll for lack of a token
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

// charge reports whether the wait may send its next poll now, and takes a token if that poll needs one.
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

// expectsResponse reports whether a poll is open at a node that may be working on it. A poll at a dead node does not
// count, so that failing over to another node is free.
func (b *pollBudget) expectsResponse() bool {
	for _, p := range b.open {
		if !b.seemsDead(p.addr) {
			return true
		}
	}
	return false
}

// seemsDead reports whether all of these are true:
//
//   - A poll at addr is overdue.
//   - The node at addr has not responded to anything since that poll's response was expected.
//   - Another node has responded since then, so the cluster is not just slow as a whole.
//
// It does not wait for all polls at addr to become overdue, because the newest can have 10 s left to run.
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

	// If the cluster is responding on time after all, the poll that was sent last was no duplicate: the wait needs it
	// to stay in the queue. So return its token.
	if b.clusterKeepsUp && b.refundable {
		b.refundable = false
		b.conns.hedges.refund()
	}
}
