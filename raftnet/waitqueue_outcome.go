package raftnet

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// This file handles the outcome of an acquire that the leader has proposed for a waiting client. That client, the
// waiter w, keeps its place in line by sending a series of requests, called polls. Each proposed acquire is an [item]
// of one poll p. p.inFlight and w.inFlight count their items that have no outcome yet.

// setOutcome handles the outcome of an item that belongs to a poll.
func (qs *waitQueues) setOutcome(it *item, outcome lease.Outcome) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.setOutcomeLocked(it, outcome)
}

func (qs *waitQueues) setOutcomeLocked(it *item, outcome lease.Outcome) {
	p := it.poll
	w := p.waiter
	p.acquireEnded()
	if it.replacesMarker && !w.isDropped() {
		// The expiry of a lease prompted this acquire. The queue may now watch for the next expiry.
		w.queue.expiring = false
	}

	var held *lease.HeldError
	switch {
	case outcome.Err == nil:
		qs.deliverGrantLocked(it, outcome)
	case p.state == pollCompleted: // the poll has its response already
	case errors.As(outcome.Err, &held):
		// The key is still held. The poll keeps waiting, unless it has timed out or been replaced (pollClosing), or its
		// waiter has left the line.
		if p.inFlight == 0 && (p.state == pollClosing || !w.inLine) {
			qs.respondLocked(p, qs.heldOutcomeLocked(w))
		}
	default:
		// The poll fails. After a transient error, the waiter retains its position for the client's retry.
		qs.respondLocked(p, outcome)
		if code := lease.CodeOf(outcome.Err); code != lease.CodeUnavailable && code != lease.CodeOutcomeUnknown {
			qs.leaveLineLocked(w)
		}
	}

	if !w.isDropped() {
		qs.scheduleLocked(w.queue) // updates the timer for the expiry of the key's lease
	}
	qs.settleLocked(w) // queues an acquire for another poll if needed, or deletes a waiter that is done
	w.parkIfIdle()     // polls that only wait do not count as running requests
}

// deliverGrantLocked handles a successful acquire. Result.Changed is true if it has created the lease, and false if
// it was a retry that found the lease of an earlier poll.
//
// The grant goes only to the poll for which the acquire was proposed, even if the waiter has a newer one. Suppose that
// the acquire is proposed at 5 s with a TTL of 10 s, so that the lease expires at 15 s. A client counts the TTL from
// when it sent its poll. If a poll from 6 s returned the grant, the client would rely on it until 16 s.
func (qs *waitQueues) deliverGrantLocked(it *item, outcome lease.Outcome) {
	p := it.poll
	w := p.waiter
	qs.leaveLineLocked(w)
	w.granted = true
	switch {
	case p.state != pollCompleted && p.ctx.Err() == nil:
		if outcome.Result.Changed && it.isInserted() { // a handoff, and not a key that was free on arrival
			qs.metrics.grantedToWaiter(it.cause)
		}
		qs.respondLocked(p, outcome)
		w.delivery.delivered = true
	case outcome.Result.Changed && !w.delivery.delivered:
		// The caller is gone, so nobody knows of the new lease. forgetIfDoneLocked releases it, unless the client's
		// next poll claims it first.
		w.delivery.missed = &outcome.Result.Record
		if p.state != pollCompleted {
			qs.respondLocked(p, lease.Outcome{Err: fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, context.Cause(p.ctx))})
		}
	}
}
