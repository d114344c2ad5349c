package raftnet

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/protocol"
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
func (qs *waitQueues) setOutcome(it *item, outcome protocol.Outcome) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.setOutcomeLocked(it, outcome)
}

func (qs *waitQueues) setOutcomeLocked(it *item, outcome protocol.Outcome) {
	p := it.poll
	w := p.waiter
	p.acquireEnded()
	wasProposedAtExpiry := it.replacesMarker
	if wasProposedAtExpiry && !w.isDropped() { // all waiters are dropped when this node loses the leadership
		w.queue.expiryInProgress = false
	}

	var held *lease.HeldError
	switch {
	case outcome.Err == nil:
		qs.deliverGrantLocked(it, outcome)
	case p.state == pollCompleted: // the poll has its response already
	case errors.As(outcome.Err, &held):
		qs.handleStillHeldLocked(p)
	default:
		qs.handleFailureLocked(p, outcome)
	}

	if !w.isDropped() {
		qs.scheduleLocked(w.queue) // updates the timer for the expiry of the key's lease
	}
	qs.settleLocked(w) // queues an acquire for another poll if needed, or deletes a waiter that is done
	w.parkIfIdle()     // a poll that only waits does not count toward the server's limit of concurrent requests
}

// handleStillHeldLocked handles an acquire that has found the key held.
func (qs *waitQueues) handleStillHeldLocked(p *poll) {
	if p.hasAcquireInFlight() { // another acquire of p may still be granted
		return
	}
	timedOutOrReplaced := p.state == pollClosing
	if timedOutOrReplaced || !p.waiter.inLine {
		qs.respondLocked(p, qs.heldOutcomeLocked(p.waiter))
	}
}

// handleFailureLocked handles an acquire that has failed for any other reason.
func (qs *waitQueues) handleFailureLocked(p *poll, outcome protocol.Outcome) {
	qs.respondLocked(p, outcome)
	code := lease.CodeOf(outcome.Err)
	transient := code == lease.CodeUnavailable || code == lease.CodeOutcomeUnknown
	if !transient { // otherwise the client's retry keeps the position
		qs.leaveLineLocked(p.waiter)
	}
}

// deliverGrantLocked handles a successful acquire.
//
// The grant goes only to the poll for which the acquire was proposed, even if the waiter has a newer one. Suppose that
// the acquire is proposed at 5 s with a TTL of 10 s, so that the lease expires at 15 s. A client counts the TTL from
// when it sent its poll. If a poll from 6 s returned the grant, the client would rely on it until 16 s.
func (qs *waitQueues) deliverGrantLocked(it *item, outcome protocol.Outcome) {
	p := it.poll
	w := p.waiter
	qs.leaveLineLocked(w)
	w.granted = true

	callerIsWaiting := p.state != pollCompleted && p.ctx.Err() == nil
	isNewLease := outcome.Result.Changed // false for a retry that has found the lease of an earlier poll
	switch {
	case callerIsWaiting:
		isHandoff := isNewLease && it.isInserted() // as opposed to a key that was free when the waiter arrived
		if isHandoff {
			qs.metrics.grantedToWaiter(it.cause)
		}
		qs.respondLocked(p, outcome)
		w.delivery.delivered = true
	case isNewLease && !w.delivery.delivered:
		// The caller is gone, so nobody knows of the new lease. The leader releases it, unless the client's
		// retry claims it first; see waitqueue_undelivered.go.
		w.delivery.missed = &outcome.Result.Record
		if p.state != pollCompleted {
			qs.respondLocked(p, protocol.Outcome{Err: fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, context.Cause(p.ctx))})
		}
	}
}
