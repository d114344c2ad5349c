package raftnet

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// This file passes the outcome of a waiter's acquire to its poll. See [waitQueues] for the terms and the safety
// rules.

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
		w.queue.waking = false
	}

	var held *lease.HeldError
	switch {
	case outcome.Err == nil:
		qs.deliverGrant(it, outcome)
	case p.completed: // the poll has its response already
	case errors.As(outcome.Err, &held):
		// The poll keeps waiting, unless it has ended or its waiter has left the queue.
		if p.inFlight == 0 && (p.ended || !w.queued) {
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
		qs.schedule(w.queue)
	}
	qs.tryNext(w)
	qs.forgetIfDone(w)
	w.parkIfIdle()
}

// deliverGrant delivers a new or existing grant to the item's poll, and to no other. If that call
// has returned, a new grant is recorded for forgetIfDone to release.
func (qs *waitQueues) deliverGrant(it *item, outcome lease.Outcome) {
	p := it.poll
	w := p.waiter
	qs.remove(w)
	w.granted = true
	switch {
	case !p.completed && p.ctx.Err() == nil:
		if outcome.Result.Changed && it.cause != "" {
			qs.metrics.grantedToWaiter(it.cause)
		}
		qs.respond(p, outcome)
		w.delivered = true
	case outcome.Result.Changed && !w.delivered:
		w.grant = &outcome.Result.Record
		if !p.completed {
			qs.respond(p, lease.Outcome{Err: fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, context.Cause(p.ctx))})
		}
	}
}
