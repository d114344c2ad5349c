package raftnet

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// poll is one call of [Node.Wait]. See [waitQueues] for the terms. It has three states:
//
//	open       It waits for the key.
//	ended      Its time is up, or a newer poll has replaced it. But its acquire is in flight and may be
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
	wait     time.Duration  // how long this poll may stay open
	waited   time.Duration  // how long the attempt had waited when the poll was sent
	inFlight int            // items of the poll, queued or packed, without an outcome
	// first is the item that propose queued for this poll; nil if there was none.
	first *item
	// ended means that the poll completes as soon as it has no item in flight.
	ended     bool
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
	return min(wait, left-min(maxReserve, left/10))
}

// maxLinger is how long an attempt's first item waits to share an entry. Without it, an owner that
// releases a key and requeues would add a second entry to each handoff.
const maxLinger = 10 * time.Millisecond

// linger returns the time until which the next item of w may wait to share an entry, or zero if it must not
// wait.
//
// Only a new waiter that is behind another may wait. It is not next in line, so its acquire is not urgent: it
// only finds out whether this attempt has been granted before.
func (w *waiter) linger() time.Time {
	first := w.queue.head("")
	if w.proposed || first == nil || w.compare(first.waiter) < 0 {
		return time.Time{}
	}
	return time.Now().Add(maxLinger)
}

// maxPolls limits the pending polls of one attempt. There are several only if polls are reordered
// or a client reuses a request ID. The newest poll is never rejected.
const maxPolls = 16

// newest returns the newest poll of w whose call has not ended, or nil if there is none.
func (w *waiter) newest() *poll {
	for _, p := range w.polls {
		if !p.ended && p.ctx.Err() == nil {
			return p
		}
	}
	return nil
}

// newer returns the number of polls of w with a larger Waited.
func (w *waiter) newer(waited time.Duration) int {
	at := 0
	for at < len(w.polls) && w.polls[at].waited > waited {
		at++
	}
	return at
}

// addPoll adds p to its waiter, and replaces the older polls: those with a smaller Waited. It also replaces
// those with an equal Waited, so that the latest poll wins for clients that do not report it.
//
// For example, if the pending polls have waited 9 s and 3 s, one that has waited 6 s replaces only the second.
// It stays pending behind the first. If it returned immediately, a client that reuses a request ID would retry
// in a busy loop.
func (qs *waitQueues) addPoll(p *poll) {
	w := p.waiter
	at := w.newer(p.waited)
	replaced := slices.Clone(w.polls[at:])
	w.polls = append(w.polls[:at], p)
	delete(qs.absent, w)
	for _, old := range replaced {
		// A replaced poll returns "held", with the key's record. If no record is known yet (epoch 0), its
		// acquire is not withdrawn, because that will reveal one.
		idle := old.inFlight == 0
		if !idle && w.queue.record.Epoch > 0 {
			idle = qs.withdraw(old)
		}
		if idle {
			qs.respond(old, qs.heldOutcome(w))
		} else {
			old.ended = true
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
		p := w.newest()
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
	c.lingerUntil = p.waiter.linger()
	c.items[0].mutation = &p.mutation
	c.items[0].poll = p
	if err := qs.queue.add(c); err != nil {
		return err
	}
	p.first = &c.items[0]
	p.inFlight++
	p.waiter.inFlight++
	return nil
}

// withdraw drops the item of p unless it is already packed. It reports whether p has no item in
// flight and can be completed.
func (qs *waitQueues) withdraw(p *poll) bool {
	if p.first != nil {
		if withdrawn := p.first.state.CompareAndSwap(waiting, dropped); withdrawn {
			p.inFlight--
			p.waiter.inFlight--
		}
	}
	return p.inFlight == 0
}

// respond completes p. If that was the waiter's last poll, the waiter retains its position for the
// poll's wait duration.
func (qs *waitQueues) respond(p *poll, outcome lease.Outcome) {
	qs.withdraw(p) // the queue would drop its item without an outcome, once its call has ended
	p.completed = true
	p.outcome = outcome
	close(p.done)
	w := p.waiter
	at := slices.Index(w.polls, p)
	if at < 0 {
		return
	}
	w.polls = slices.Delete(w.polls, at, at+1)
	if len(w.polls) == 0 && w.queued {
		qs.absent[w] = qs.now() + p.wait
		wakeup.Signal(qs.wake)
	}
}

// heldOutcome returns the outcome of a poll that ends without a grant.
func (qs *waitQueues) heldOutcome(w *waiter) lease.Outcome {
	q := w.queue
	if q == nil || q.record.Epoch == 0 {
		return lease.Outcome{Err: fmt.Errorf("wait expired before the acquire was attempted: %w", lease.ErrUnavailable)}
	}
	qs.refresh(q)
	held := &lease.HeldError{Record: q.record}
	if now, ok := qs.clusterNow(); ok {
		held.Remaining = q.record.RemainingAt(now)
	}
	if at, in := q.find(w); in {
		held.QueuePosition = at + 1
	}
	return lease.Outcome{Err: held}
}

// pollExpired ends the wait of p.
func (qs *waitQueues) pollExpired(p *poll) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	switch {
	case p.completed:
	case p.inFlight == 0:
		qs.respond(p, qs.heldOutcome(p.waiter))
		qs.forgetIfDone(p.waiter) // p may be the last poll that could have observed a grant
	default:
		p.ended = true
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
