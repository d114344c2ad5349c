package raftnet

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// This file handles the polls of a waiter. A waiter is one attempt to acquire a held key. Its client sends a series of
// requests, the polls, which overlap so that there is no gap between them. Each poll says how long the client had
// already waited, so a larger p.waited means a newer poll.
//
// A poll can get the key only through an acquire in the log. Normally [waitQueues.plan] inserts that when the key
// becomes free, which is called "trying" the waiter. On its way to the log, an acquire is an [item]. It waits in the
// proposal queue, from which it can still be withdrawn, until it is "packed" into a log entry. It is "in flight" until
// it has an outcome. These fields of a [waiter] matter here:
//
//   - w.polls are its pending polls, the newest first.
//   - w.queued says that it has a position in the line for its key.
//   - w.proposed says that one of its acquires has been in an entry. Until then, plan() skips it.
//   - w.queue is the key's queue, with a cached record of the key. It is nil after a loss of leadership.
//
// pollExpired and pollCanceled lock qs.mu. All other methods require it.

// poll is one call of [Node.Wait]. It has three states:
//
//	open       It waits for the key.
//	closing    Its time is up, or a newer poll has replaced it. But its acquire is in flight and may be
//	           granted, so the response waits for that outcome.
//	completed  It has its response: a grant, "held" or another error.
//
// A poll without an acquire in flight goes directly from open to completed. So does one that is canceled.
type poll struct {
	queues   *waitQueues
	waiter   *waiter
	ctx      context.Context
	mutation lease.Mutation // the acquire
	body     []byte         // mutation, encoded for the log
	maxWait  time.Duration  // how long this poll may stay open
	waited   time.Duration  // how long the attempt had waited when the poll was sent
	inFlight int            // how many of its acquires are in flight
	// queuedItem is the item that [waitQueues.propose] queued for this poll; nil if there was none.
	queuedItem *item
	// closing means that the poll completes as soon as it has no item in flight.
	closing   bool
	completed bool
	outcome   lease.Outcome // set before done is closed
	done      chan struct{}
}

// waitWithin returns how long a poll can wait so that its caller still receives the response
// before the deadline of ctx.
func waitWithin(ctx context.Context, wait time.Duration) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return wait
	}
	const maxReserve = 50 * time.Millisecond
	left := time.Until(deadline)
	reserve := min(maxReserve, left/10) // for the response to travel
	return min(wait, left-reserve)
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

// maxPolls limits the pending polls of one attempt. There are several only if polls are reordered
// or a client reuses a request ID. The newest poll is never rejected.
const maxPolls = 16

// newestPoll returns the newest poll of w whose call has not ended, or nil if there is none.
func (w *waiter) newestPoll() *poll {
	for _, p := range w.polls {
		if !p.closing && p.ctx.Err() == nil {
			return p
		}
	}
	return nil
}

// countNewerPolls returns the number of polls of w that are newer than a poll that has waited this long.
func (w *waiter) countNewerPolls(waited time.Duration) int {
	at := 0
	for at < len(w.polls) && w.polls[at].waited > waited {
		at++
	}
	return at
}

// addPoll adds p to its waiter, and replaces the older polls: those with a smaller p.waited. It also replaces those
// with an equal one, so that the latest poll wins if a client always reports 0.
//
// For example, if the pending polls have waited 9 s and 3 s, one that has waited 6 s replaces only the second.
// It stays pending behind the first. If it returned immediately, a client that reuses a request ID would retry
// in a busy loop.
func (qs *waitQueues) addPoll(p *poll) {
	w := p.waiter
	at := w.countNewerPolls(p.waited)
	replaced := slices.Clone(w.polls[at:])
	w.polls = append(w.polls[:at], p)
	delete(qs.absent, w)
	for _, old := range replaced {
		// A replaced poll returns "held", with the key's record. If no record is cached yet (epoch 0), the
		// poll's acquire is left to run, because its outcome will contain the record.
		idle := old.inFlight == 0
		if !idle && w.queue.record.Epoch > 0 {
			idle = qs.withdraw(old)
		}
		if idle {
			qs.respond(old, qs.heldOutcome(w))
		} else {
			old.closing = true
		}
	}
}

// tryNext queues an acquire for the newest poll of w, in the two cases in which [waitQueues.plan] would never
// try it:
//
//   - The waiter is new: it has not been in an entry in this term.
//   - It has left the queue, for example because an earlier poll was granted.
//
// If the proposal queue rejects the acquire, that poll fails, and the next newest is tried.
func (qs *waitQueues) tryNext(w *waiter) {
	for w.queue != nil {
		p := w.newestPoll()
		triedByPlan := w.proposed && w.queued
		if p == nil || p.inFlight > 0 || triedByPlan {
			return
		}
		err := qs.propose(p)
		if err == nil {
			return
		}
		qs.respond(p, lease.Outcome{Err: err})
		if len(w.polls) == 0 {
			qs.remove(w)
			qs.forgetIfDone(w)
		}
	}
}

// propose queues an item with the acquire of p.
func (qs *waitQueues) propose(p *poll) error {
	c := newCall(p.ctx, [][]byte{p.body})
	c.lingerUntil = p.waiter.lingerDeadline()
	c.items[0].mutation = &p.mutation
	c.items[0].poll = p
	if err := qs.proposals.add(c); err != nil {
		return err
	}
	p.queuedItem = &c.items[0]
	p.inFlight++
	p.waiter.inFlight++
	return nil
}

// withdraw drops the item of p unless it is already packed. It reports whether p has no item in
// flight and can be completed.
func (qs *waitQueues) withdraw(p *poll) bool {
	if p.queuedItem != nil {
		if withdrawn := p.queuedItem.state.CompareAndSwap(waiting, dropped); withdrawn {
			p.inFlight--
			p.waiter.inFlight--
		}
	}
	return p.inFlight == 0
}

// respond completes p. If that was the waiter's last poll, the waiter becomes "absent": it retains its position
// for another p.maxWait, to give the client time for its next poll.
func (qs *waitQueues) respond(p *poll, outcome lease.Outcome) {
	// Withdraw any queued acquire now. The proposal queue would later drop it without an outcome, and the inFlight
	// counts would never return to 0.
	qs.withdraw(p)

	p.completed = true
	p.outcome = outcome
	close(p.done)
	w := p.waiter
	at := slices.Index(w.polls, p)
	if at < 0 { // a newer poll has replaced p
		return
	}
	w.polls = slices.Delete(w.polls, at, at+1)
	if len(w.polls) == 0 && w.queued {
		qs.absent[w] = qs.now() + p.maxWait
		wakeup.Signal(qs.wake)
	}
}

// heldOutcome returns the outcome of a poll that ends without a grant: a [*lease.HeldError] with the current
// lease and the waiter's position or, if no record of the key is cached, [lease.ErrUnavailable].
func (qs *waitQueues) heldOutcome(w *waiter) lease.Outcome {
	q := w.queue
	if q == nil || q.record.Epoch == 0 {
		return lease.Outcome{Err: fmt.Errorf("wait expired before the acquire was attempted: %w", lease.ErrUnavailable)}
	}
	qs.refresh(q) // a session may have extended the cached lease
	held := &lease.HeldError{Record: q.record}
	if now, ok := qs.clusterNow(); ok {
		held.Remaining = q.record.RemainingAt(now)
	}
	if at, inLine := q.find(w); inLine {
		held.QueuePosition = at + 1
	}
	return lease.Outcome{Err: held}
}

// pollExpired is called when the time of p is up. It responds "held", unless an acquire of p is in flight.
func (qs *waitQueues) pollExpired(p *poll) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	switch {
	case p.completed:
	case p.inFlight == 0:
		qs.respond(p, qs.heldOutcome(p.waiter))
		qs.forgetIfDone(p.waiter) // deletes the waiter if it has no position, poll or acquire left
	default:
		p.closing = true
	}
}

// pollCanceled completes p after its call is canceled, and returns its outcome. The attempt leaves
// the queue unless it has another poll.
func (qs *waitQueues) pollCanceled(p *poll, cause error) lease.Outcome {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if p.completed {
		return p.outcome
	}

	// An acquire that cannot be withdrawn may still be granted.
	err := lease.ErrOutcomeUnknown
	if withdrawn := qs.withdraw(p); withdrawn {
		err = lease.ErrUnavailable
	}

	w := p.waiter
	last := len(w.polls) == 1 && w.polls[0] == p
	qs.respond(p, lease.Outcome{Err: fmt.Errorf("%w: %w", err, cause)})
	if last {
		qs.remove(w)
	}

	qs.tryNext(w)
	qs.forgetIfDone(w)
	return p.outcome
}
