package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
)

// A "waiter" is a client that waits in line for a held key. It sends a series of requests, called "polls". To give it
// the key, the leader puts an acquire into a log entry on behalf of one of those polls. This file creates such
// acquires, each as an [item]. They reach an entry in one of two ways:
//
//   - The usual way: when the key becomes free, [waitQueues.plan] inserts an acquire for the first waiter in line
//     directly into the entry. See newAcquireLocked.
//   - Through the proposal queue, like any other mutation. See queueAcquireIfNeededLocked. Such an acquire can be
//     withdrawn until it is "packed" into an entry.
//
// Either way, the acquire is "in flight" until it has an outcome.

// queueAcquireIfNeededLocked queues an acquire for the newest poll of w. That is needed only for the waiters that
// [waitQueues.plan] ignores:
//
//   - A new waiter, whose first acquire has not been proposed yet.
//   - A waiter that has left the line, for example because an earlier poll was granted.
//
// If the proposal queue rejects the acquire, that poll fails, and the next newest poll is tried.
func (qs *waitQueues) queueAcquireIfNeededLocked(w *waiter) {
	for !w.isDropped() {
		p := w.newestPoll()
		handledByPlan := w.firstAcquirePlanned && w.inLine
		if p == nil || p.hasAcquireInFlight() || handledByPlan {
			return
		}
		err := qs.queueAcquireLocked(p)
		if err == nil {
			return
		}
		qs.respondLocked(p, protocol.Outcome{Err: err})
		if len(w.polls) == 0 {
			qs.leaveLineLocked(w)
			qs.deleteIfDoneLocked(w)
		}
	}
}

// queueAcquireLocked adds the acquire of p to the proposal queue.
func (qs *waitQueues) queueAcquireLocked(p *poll) error {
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

// maxLinger is how long a new waiter's acquire may "linger" in the proposal queue, to share a log entry with other
// mutations. Suppose that A and B take turns at a key. Without lingering, each turn would cost two entries: one for
// A's release, and one for the acquire with which A rejoins the line.
const maxLinger = 10 * time.Millisecond

// lingerDeadline returns the time until which the next acquire of w may linger, or zero if it must not.
//
// Only a new waiter that is behind another waiter may linger. It is not next in line, so its acquire is not urgent: it
// only checks whether its request ID already has a grant, for example from a previous leader.
func (w *waiter) lingerDeadline() time.Time {
	first := w.queue.firstPoll(anyOwner)
	isNew := !w.firstAcquirePlanned
	isBehind := first != nil && w.compare(first.waiter) >= 0
	if isNew && isBehind {
		return time.Now().Add(maxLinger)
	}
	return time.Time{}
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

// withdrawLocked drops the queued acquire of p, unless it is already packed.
func (qs *waitQueues) withdrawLocked(p *poll) {
	if p.queuedItem == nil {
		return
	}
	withdrawn := p.queuedItem.state.CompareAndSwap(waiting, dropped)
	if withdrawn {
		p.acquireEnded()
	}
}

func (p *poll) acquireBegan() {
	p.inFlight++
	p.waiter.inFlight++
}

func (p *poll) acquireEnded() {
	p.inFlight--
	p.waiter.inFlight--
}
