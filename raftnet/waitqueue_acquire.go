package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file creates and withdraws the acquires of waiters. Each is an [item] that belongs to one [poll], and is in
// flight until it has an outcome. It can be withdrawn only while it is in the proposal queue, before it is packed into
// a log entry.

// tryNextLocked queues an acquire for the newest poll of w, if it needs one. Most polls do not, because
// [waitQueues.plan] inserts the acquire of the first waiter in line when the key becomes free. But plan ignores two
// kinds of waiters:
//
//   - A new waiter, whose first acquire has not been proposed yet.
//   - A waiter that has left the line, for example because an earlier poll was granted.
//
// If the proposal queue rejects the acquire, that poll fails, and the next newest is tried.
func (qs *waitQueues) tryNextLocked(w *waiter) {
	for !w.isDropped() {
		p := w.newestPoll()
		triedByPlan := w.proposed && w.inLine
		if p == nil || p.inFlight > 0 || triedByPlan {
			return
		}
		err := qs.proposeLocked(p)
		if err == nil {
			return
		}
		qs.respondLocked(p, lease.Outcome{Err: err})
		if len(w.polls) == 0 {
			qs.leaveLineLocked(w)
			qs.forgetIfDoneLocked(w)
		}
	}
}

// proposeLocked queues an item with the acquire of p.
func (qs *waitQueues) proposeLocked(p *poll) error {
	c := newCall(p.ctx, [][]byte{p.body})
	c.lingerUntil = p.waiter.lingerDeadline()
	c.items[0].kind = itemWaiterAcquire
	c.items[0].mutation = &p.mutation
	c.items[0].poll = p
	if err := qs.proposals.add(c); err != nil {
		return err
	}
	p.queuedItem = &c.items[0]
	p.acquireBegan()
	return nil
}

// maxLinger is how long a new waiter's acquire may be delayed, so that it shares a log entry with other mutations. If
// owners take turns at a key, each handoff would otherwise cost two entries: the release, and the acquire with which
// the previous owner rejoins the line.
const maxLinger = 10 * time.Millisecond

// lingerDeadline returns the time until which the next item of w may wait to share an entry, or zero if it must not
// wait.
//
// Only a new waiter that is behind another may wait. It is not next in line, so its acquire is not urgent: it only
// checks whether its request ID already has a grant, for example from a previous leader.
func (w *waiter) lingerDeadline() time.Time {
	first := w.queue.firstPoll(anyOwner)
	if w.proposed || first == nil || w.compare(first.waiter) < 0 {
		return time.Time{}
	}
	return time.Now().Add(maxLinger)
}

// newAcquireLocked returns the acquire of p for plan to insert into an entry. The item bypasses the proposal queue, so
// it starts as packed.
func (qs *waitQueues) newAcquireLocked(p *poll, cause grantCause) *item {
	it := &item{
		kind:     itemWaiterAcquire,
		call:     newCall(qs.nodeCtx, nil),
		body:     p.body,
		mutation: &p.mutation,
		poll:     p,
		cause:    cause,
	}
	it.state.Store(packed)
	p.acquireBegan()
	return it
}

// withdrawLocked drops the item of p unless it is already packed. It reports whether p has no item in
// flight and can be completed.
func (qs *waitQueues) withdrawLocked(p *poll) bool {
	if p.queuedItem != nil {
		if withdrawn := p.queuedItem.state.CompareAndSwap(waiting, dropped); withdrawn {
			p.acquireEnded()
		}
	}
	return p.inFlight == 0
}

func (p *poll) acquireBegan() {
	p.inFlight++
	p.waiter.inFlight++
}

func (p *poll) acquireEnded() {
	p.inFlight--
	p.waiter.inFlight--
}
