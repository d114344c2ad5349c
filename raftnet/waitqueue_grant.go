package raftnet

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// grantCause is the trigger of a waiter's acquire, as a metric label.
type grantCause string

const (
	causeRelease grantCause = "release"
	causeExpiry  grantCause = "expiry"
	causeNamed   grantCause = "named"
)

// enqueue queues c, and marks the waiters whose grants its caller could observe.
func (qs *waitQueues) enqueue(c *call) error {
	if c.priority == priorityRenewal {
		return qs.queue.add(c)
	}
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for i := range c.items {
		qs.markWaiter(&c.items[i])
	}
	return qs.queue.add(c)
}

// takeBatch takes the items of the next entry from the proposal queue. It marks waiters again: one of
// another flow may have joined after an acquire was queued, and overtaken it.
func (qs *waitQueues) takeBatch(maxBytes int) []*item {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	items := qs.queue.takeBatch(maxBytes)
	for _, it := range items {
		qs.markWaiter(it)
	}
	return items
}

// markWaiter marks the waiter that has the same owner and request ID as a non-waiting acquire.
func (qs *waitQueues) markWaiter(it *item) {
	if m := it.mutation; it.poll == nil && m != nil && m.Op == lease.OpAcquire && m.RequestID != "" && qs.keys[m.Key] != nil {
		if w := qs.keys[m.Key].waiters[attemptName{m.Owner, m.RequestID}]; w != nil {
			w.plainAcquire = true
		}
	}
}

// needPlan reports whether items must go through plan: there are waiters, a release names
// the next owner, or a lease with waiters has ended.
func (qs *waitQueues) needPlan(items []*item) bool {
	if qs.count.Load() > 0 {
		return true
	}
	for _, it := range items {
		if it.to != "" || it.wake {
			return true
		}
	}
	return false
}

// plan returns packed items with the acquires of waiters added. The first waiter of a key is
// tried directly after each release of the key, and before the first acquire by another caller.
func (qs *waitQueues) plan(items []*item) []*item {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	planned := make([]*item, 0, len(items)+8)
	tried := map[string]bool{} // keys whose first waiter is tried in this plan
	try := func(q *waitQueue, p *poll, cause grantCause) {
		if p != nil {
			planned = append(planned, qs.newAttempt(p, cause))
		}
		tried[q.key] = true
	}
	for _, it := range items {
		m := it.mutation
		if m == nil { // a tick
			planned = append(planned, it)
			continue
		}
		q := qs.keys[m.Key]
		switch {
		case it.wake:
			if q != nil && !tried[m.Key] {
				if p := q.head(""); p != nil {
					try(q, p, causeExpiry)
					planned[len(planned)-1].wake = true
					continue
				}
			}
			if q != nil {
				q.waking = false
				qs.schedule(q)
			}
		case m.Op == lease.OpRetire && q != nil:
			it.finish(lease.Outcome{Err: &lease.InUseError{Key: m.Key, Problem: "it has waiters"}})
		case it.poll != nil && it.poll.completed: // with the outcome of another item
			qs.setOutcomeLocked(it, lease.Outcome{Err: lease.ErrUnavailable})
		case m.Op == lease.OpAcquire && q != nil:
			if it.poll != nil {
				it.poll.waiter.proposed = true
			}
			if !tried[m.Key] {
				p := q.head("")
				if p != nil && it.poll != nil && p.waiter == it.poll.waiter {
					p = nil // this item is the first waiter's own
				}
				try(q, p, causeExpiry)
			}
			planned = append(planned, it)
		case m.Op == lease.OpRelease && it.to != "":
			if !qs.isLatestGrant(m) { // only the owner can name the next one
				planned = append(planned, it)
				if q != nil {
					try(q, q.head(""), causeRelease)
				}
				continue
			}
			var p *poll
			if q != nil {
				p = q.head(it.to)
			}
			if p == nil {
				it.finish(lease.Outcome{Err: &lease.NotWaitingError{Key: m.Key, Owner: it.to}})
				continue
			}
			planned = append(planned, it)
			try(q, p, causeNamed)
		case q != nil && (m.Op == lease.OpRelease && m.Keep == 0 || m.Op == lease.OpEvict && m.Mode == lease.EvictNow):
			planned = append(planned, it)
			try(q, q.head(""), causeRelease)
		default:
			planned = append(planned, it)
		}
	}
	return planned
}

// replan keeps the first waiter ahead of the planned acquires that the releases of a session have
// overtaken. Unlike plan, it adds nothing for other releases, so that the planned items drain.
func (qs *waitQueues) replan(items []*item) []*item {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	planned := make([]*item, 0, len(items))
	released := map[string]bool{}
	for _, it := range items {
		switch m := it.mutation; {
		case m == nil || qs.keys[m.Key] == nil:
		case m.Op == lease.OpRelease:
			released[m.Key] = true
		case m.Op == lease.OpAcquire && released[m.Key]:
			delete(released, m.Key)
			if p := qs.keys[m.Key].head(""); p != nil && it.cause == "" && (it.poll == nil || it.poll.waiter != p.waiter) {
				planned = append(planned, qs.newAttempt(p, causeRelease))
			}
		}
		planned = append(planned, it)
	}
	return planned
}

// isLatestGrant reports whether m matches the owner and epoch of the current lease in the local
// state. Otherwise m is a retry or is late, and the log decides its outcome.
func (qs *waitQueues) isLatestGrant(m *lease.Mutation) bool {
	view, err := qs.current(m.Key)
	return err != nil || view.Record.Owner == m.Owner && view.Record.Epoch == m.Epoch && !view.Record.ExpiredAt(view.Now)
}

// newAttempt returns a packed item with the acquire of p.
func (qs *waitQueues) newAttempt(p *poll, cause grantCause) *item {
	it := &item{call: newCall(qs.nodeCtx, nil), body: p.body, mutation: &p.mutation, poll: p, cause: cause}
	it.state.Store(packed)
	p.inFlight++
	p.waiter.inFlight++
	return it
}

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
	case p.completed:
	case errors.As(outcome.Err, &held):
		if p.inFlight == 0 && (p.ended || !w.queued) {
			qs.respond(p, qs.heldOutcome(w))
		}
	default:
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
