package raftnet

import (
	"errors"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// This file gives a key to its first waiter when the current lease expires. No log entry announces an expiry,
// so the leader has to watch for it:
//
//  1. The proposer passes outcomes to updateRecord, which caches the key's record in its wait queue, q.record.
//  2. schedule sets q.deadline to the end of that lease. The heap qs.deadlines orders the queues by it.
//  3. At the deadline, wakeDue sets q.waking, and adds a placeholder item, a "wake", to the proposal queue.
//  4. The proposer "tries" the first waiter: it replaces the wake with that waiter's acquire. The outcome of
//     the acquire clears q.waking.
//
// updateRecord and wakeDue lock qs.mu. The helpers that they call require it.

// handsOver reports whether items[0] ends a lease, and items[1] grants the key to a waiter. The proposer then skips
// updateRecord for items[0]. Otherwise the key would look free for a moment, and [waitQueues.run] would waste an entry
// on trying the next waiter.
func handsOver(items []*item, outcomes []lease.Outcome) bool {
	if len(items) < 2 {
		return false
	}
	followsRelease := items[1].cause == causeRelease || items[1].cause == causeNamed
	return followsRelease && outcomes[1].Err == nil
}

// updateRecord caches the record from the outcome of m, if its key has waiters. number is the proposer's
// sequence number for the entry. Outcomes can arrive out of order, and those of an older entry are ignored.
func (qs *waitQueues) updateRecord(number uint64, m *lease.Mutation, outcome lease.Outcome) {
	record := outcome.Result.Record
	var held *lease.HeldError
	var lost *lease.LostError
	switch {
	case outcome.Err == nil:
	case errors.As(outcome.Err, &held):
		record = held.Record
	case errors.As(outcome.Err, &lost):
		record = lost.Record
	default:
		return
	}

	qs.mu.Lock()
	defer qs.mu.Unlock()
	q := qs.keys[m.Key]
	if q == nil || number < q.recordEntryNumber {
		return
	}
	if m.Op == lease.OpRenew && outcome.Err == nil {
		// The result of a renewal omits the lease's attributes, so they have to come from the cached record.
		if record.Epoch != q.record.Epoch {
			return // this lease is not cached yet; the outcome of an acquire will bring its full record
		}
		record.Attributes = q.record.Attributes
	}

	q.record = record
	q.recordEntryNumber = number
	qs.schedule(q)
}

// refresh rereads the end of the lease from the state machine, if the lease is attached to a session. Renewing
// a session extends its leases without naming their keys, so updateRecord does not learn of that.
func (qs *waitQueues) refresh(q *waitQueue) {
	if q.record.Session == 0 { // a standalone lease
		return
	}
	if view, err := qs.readKey(q.key); err == nil && view.Record.Epoch == q.record.Epoch {
		q.record.LeaseUntil = view.Record.LeaseUntil
		qs.schedule(q)
	}
}

// schedule sets when the first waiter is tried: at the end of the lease, unless that waiter is being tried already. If
// this is now the earliest deadline, it signals qs.wake, so that [waitQueues.run] shortens its sleep.
func (qs *waitQueues) schedule(q *waitQueue) {
	deadline := q.record.LeaseUntil
	if !qs.needsDeadline(q) {
		deadline = noDeadline
	}
	if deadline == q.deadline {
		return
	}
	q.deadline = deadline
	qs.fixDeadline(q)
	if first, _, _ := qs.deadlines.First(); first == q {
		wakeup.Signal(qs.wake)
	}
}

// needsDeadline reports whether q has a waiter to try at the end of a known lease.
func (qs *waitQueues) needsDeadline(q *waitQueue) bool {
	recordKnown := q.record.Epoch != 0
	if q.waking || !recordKnown {
		return false
	}
	dropped := qs.keys[q.key] != q
	return !dropped && q.firstPoll(anyOwner) != nil
}

// waitRecheck is the longest time between two checks of the deadlines while there are waiters:
// timers do not follow the cluster clock exactly.
const waitRecheck = 100 * time.Millisecond

// wakeBatch limits the keys that wakeDue handles at a time. When a session expires, all its keys are due at
// once, and holding qs.mu for all of them would block the proposer.
const wakeBatch = 256

// run tries the first waiter of a key when its lease expires, and removes waiters that have
// stopped polling.
func (qs *waitQueues) run() {
	for {
		var again <-chan time.Time
		if wait := qs.wakeDue(); wait > 0 {
			again = time.After(min(wait, waitRecheck))
		}
		select {
		case <-qs.nodeCtx.Done():
			return
		case <-qs.wake:
		case <-again:
		}
	}
}

// wakeDue queues a wake for each key whose deadline has passed. It returns the time until it should be called
// again, or 0 if there are no waiters or this node is not the leader.
func (qs *waitQueues) wakeDue() time.Duration {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	// A waiter without a poll is "absent", and retains its position only for a while.
	for w, until := range qs.absent {
		if qs.now() >= until {
			qs.remove(w)
			qs.forgetIfDone(w)
		}
	}

	now, isLeader := qs.clusterNow()
	if !isLeader || len(qs.keys) == 0 {
		return 0
	}

	for range wakeBatch {
		q, deadline, ok := qs.deadlines.First()
		if !ok {
			return waitRecheck
		}
		if deadline > now {
			return deadline.Sub(now)
		}

		qs.refresh(q)
		if q.deadline > now { // its session was renewed
			continue
		}

		q.waking = true
		if err := qs.queueWake(q); err != nil {
			q.waking = false
			return waitRecheck
		}
		qs.schedule(q)
	}
	wakeup.Signal(qs.wake) // more keys may be due, so continue immediately
	return waitRecheck
}

// queueWake queues a placeholder item, which [waitQueues.plan] replaces with the acquire of the first waiter of q. The
// item counts toward the limits of that waiter's client (its flow).
func (qs *waitQueues) queueWake(q *waitQueue) error {
	ctx := qs.nodeCtx
	if p := q.firstPoll(anyOwner); p != nil {
		ctx = flow.With(ctx, p.waiter.flow)
	}
	c := newCall(ctx, [][]byte{nil})
	c.items[0].mutation = &lease.Mutation{Key: q.key}
	c.items[0].wake = true
	return qs.proposals.add(c)
}

// deadlineHeap is a heap of wait queues by deadline.
type deadlineHeap = timerheap.Heap[lease.Instant, *waitQueue]

// deadlineEntry is the entry of a wait queue in a deadlineHeap.
type deadlineEntry = timerheap.Timer[lease.Instant, *waitQueue]

// fixDeadline moves, adds or removes a queue after its deadline has changed.
func (qs *waitQueues) fixDeadline(q *waitQueue) {
	if q.deadline == noDeadline {
		qs.deadlines.Remove(&q.scheduled)
	} else {
		qs.deadlines.Set(&q.scheduled, q, q.deadline)
	}
}
