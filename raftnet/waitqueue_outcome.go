package raftnet

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// This file handles the outcome of an acquire that the leader has proposed for a waiter, a client that waits in line
// for a held key. The client sends a series of requests, called polls, and each acquire is an [item] of one poll.
//
//	outcome      the poll                         the waiter
//	granted      returns the grant                leaves the line
//	still held   stays open, if it has time left  keeps its position
//	other error  returns the error                leaves the line, unless the error is transient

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
		// The leader proposed this acquire because the key's lease had expired, and stopped watching for an expiry
		// meanwhile. Let scheduleLocked, below, watch again.
		w.queue.expiring = false
	}

	var held *lease.HeldError
	switch {
	case outcome.Err == nil:
		qs.deliverGrantLocked(it, outcome)
	case p.state == pollCompleted: // the poll has its response already
	case errors.As(outcome.Err, &held):
		// A poll that has to end responds only after its last acquire, because any of them may still be granted.
		hasToEnd := p.state == pollClosing || !w.inLine // pollClosing: it has timed out, or a newer poll replaces it
		if p.inFlight == 0 && hasToEnd {
			qs.respondLocked(p, qs.heldOutcomeLocked(w))
		}
	default:
		qs.respondLocked(p, outcome)
		code := lease.CodeOf(outcome.Err)
		transient := code == lease.CodeUnavailable || code == lease.CodeOutcomeUnknown
		if !transient { // otherwise the client's retry keeps the position
			qs.leaveLineLocked(w)
		}
	}

	if !w.isDropped() { // all waiters are dropped when this node loses the leadership
		qs.scheduleLocked(w.queue) // updates the timer for the expiry of the key's lease
	}
	qs.settleLocked(w) // queues an acquire for another poll if needed, or deletes a waiter that is done
	w.parkIfIdle()     // a poll that only waits does not count toward the server's limit of concurrent requests
}

// deliverGrantLocked handles a successful acquire.
//
// The grant goes only to the poll for which the acquire was proposed, even if the waiter has a newer one. Suppose that
// the acquire is proposed at 5 s with a TTL of 10 s, so that the lease expires at 15 s. A client counts the TTL from
// when it sent its poll. If a poll from 6 s returned the grant, the client would rely on it until 16 s.
func (qs *waitQueues) deliverGrantLocked(it *item, outcome lease.Outcome) {
	p := it.poll
	w := p.waiter
	qs.leaveLineLocked(w)
	w.granted = true

	callerIsWaiting := p.state != pollCompleted && p.ctx.Err() == nil
	isNewLease := outcome.Result.Changed // false for a retry that has found the lease of an earlier poll
	switch {
	case callerIsWaiting:
		if isNewLease && it.isInserted() { // count handoffs, but not a key that was free when the waiter arrived
			qs.metrics.grantedToWaiter(it.cause)
		}
		qs.respondLocked(p, outcome)
		w.delivery.delivered = true
	case isNewLease && !w.delivery.delivered:
		// The caller is gone, so nobody knows of the new lease. The leader releases it, unless the client's
		// retry claims it first; see waitqueue_undelivered.go.
		w.delivery.missed = &outcome.Result.Record
		if p.state != pollCompleted {
			qs.respondLocked(p, lease.Outcome{Err: fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, context.Cause(p.ctx))})
		}
	}
}
