package raftnet

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// This file handles the outcome of an acquire that the leader has proposed for a waiting client. That client, the
// waiter w, keeps its place in line by sending a series of requests, called polls. Each proposed acquire is an [item]
// of one poll p. p.inFlight and w.inFlight count their items that have no outcome yet. Three more fields matter:
//
//   - p.closing: the poll has timed out or was replaced, and only waits for the outcomes of its items.
//   - p.completed: the poll has its response, which qs.respond gives it.
//   - w.queued: the waiter has a position in the line for its key, which qs.remove takes away.
//
// w.queue is nil once this node has lost the leadership.

// setOutcome handles the outcome of an item that belongs to a poll.
func (qs *waitQueues) setOutcome(it *item, outcome lease.Outcome) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.setOutcomeLocked(it, outcome)
}

func (qs *waitQueues) setOutcomeLocked(it *item, outcome lease.Outcome) {
	p := it.poll
	w := p.waiter
	p.inFlight--
	w.inFlight--
	if it.wake && w.queue != nil {
		// The expiry of a lease prompted this acquire. The queue may now watch for the next expiry.
		w.queue.waking = false
	}

	var held *lease.HeldError
	switch {
	case outcome.Err == nil:
		qs.deliverGrant(it, outcome)
	case p.completed: // the poll has its response already
	case errors.As(outcome.Err, &held):
		// The poll keeps waiting, unless it has ended or its waiter has left the queue.
		if p.inFlight == 0 && (p.closing || !w.queued) {
			qs.respond(p, qs.heldOutcome(w))
		}
	default:
		// The poll fails. After a transient error, the waiter retains its position for the client's retry.
		qs.respond(p, outcome)
		if code := lease.CodeOf(outcome.Err); code != lease.CodeUnavailable && code != lease.CodeOutcomeUnknown {
			qs.remove(w)
		}
	}

	if w.queue != nil {
		qs.schedule(w.queue) // updates the timer for the expiry of the key's lease
	}
	qs.tryNext(w)      // another poll of w may need an acquire of its own now
	qs.forgetIfDone(w) // deletes w if it has no position, poll or item left
	w.parkIfIdle()     // polls that only wait do not count as running requests
}

// deliverGrant handles a successful acquire. Result.Changed is true if it has created the lease, and false if
// it was a retry that found the lease of an earlier poll.
//
// Only the item's own poll may get the outcome. A holder counts its lease from when it sent the poll, so with a
// later poll it would overestimate the time that is left.
func (qs *waitQueues) deliverGrant(it *item, outcome lease.Outcome) {
	p := it.poll
	w := p.waiter
	qs.remove(w)
	w.granted = true
	switch {
	case !p.completed && p.ctx.Err() == nil:
		if outcome.Result.Changed && it.cause != "" { // a handoff, and not a key that was free on arrival
			qs.metrics.grantedToWaiter(it.cause)
		}
		qs.respond(p, outcome)
		w.delivered = true
	case outcome.Result.Changed && !w.delivered:
		// The caller is gone, so nobody knows of the new lease. forgetIfDone releases it, unless the client's next poll
		// claims it first.
		w.grant = &outcome.Result.Record
		if !p.completed {
			qs.respond(p, lease.Outcome{Err: fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, context.Cause(p.ctx))})
		}
	}
}
