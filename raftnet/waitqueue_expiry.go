package raftnet

import (
	"errors"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// This file tries the first waiter of a key when its lease expires. No log entry announces an expiry, so
// each queue caches the record of its key, and has a deadline at the end of that lease. See [waitQueues] for
// the terms.

// handsOver reports whether the first item ends a lease and the second grants the key to a waiter.
// The queue must not see the intermediate state, or run would spend an entry on the next
// waiter.
func handsOver(items []*item, outcomes []lease.Outcome) bool {
	if len(items) < 2 {
		return false
	}
	followsRelease := items[1].cause == causeRelease || items[1].cause == causeNamed
	return followsRelease && outcomes[1].Err == nil
}

// updateRecord caches the record from the outcome of a mutation in the numbered entry.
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
	if q == nil || number < q.recordFrom {
		return
	}
	if m.Op == lease.OpRenew && outcome.Err == nil { // its result has no attributes
		if record.Epoch != q.record.Epoch {
			return // the outcome of the grant, or of a waiter's attempt, is still to come
		}
		record.Attributes = q.record.Attributes
	}

	q.record = record
	q.recordFrom = number
	qs.schedule(q)
}

// refresh updates the end of an attached lease, which its session extends without an outcome for the key.
func (qs *waitQueues) refresh(q *waitQueue) {
	if q.record.Session == 0 {
		return
	}
	if view, err := qs.current(q.key); err == nil && view.Record.Epoch == q.record.Epoch {
		q.record.LeaseUntil = view.Record.LeaseUntil
		qs.schedule(q)
	}
}

// schedule sets when the first waiter is tried: at the end of the lease, unless it is being
// tried already.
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
	if q.waking || q.record.Epoch == 0 {
		return false
	}
	dropped := qs.keys[q.key] != q
	return !dropped && q.head("") != nil
}

// waitRecheck is the longest time between two checks of the deadlines while there are waiters:
// timers do not follow the cluster clock exactly.
const waitRecheck = 100 * time.Millisecond

// wakeBatch limits the keys that wakeDue handles at a time. All keys of a session are due at once, and
// the proposer needs the lock.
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

// wakeDue queues an item with wake set for each key whose deadline has passed, and returns the
// time until the next deadline, or 0 if there are no waiters.
func (qs *waitQueues) wakeDue() time.Duration {
	qs.mu.Lock()
	defer qs.mu.Unlock()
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
		if q.deadline > now {
			continue
		}

		q.waking = true
		if err := qs.queueWake(q); err != nil {
			q.waking = false
			return waitRecheck
		}
		qs.schedule(q)
	}
	wakeup.Signal(qs.wake)
	return waitRecheck
}

// queueWake queues a placeholder item, which plan replaces with the acquire of the first waiter of q. The
// item counts toward that waiter's flow.
func (qs *waitQueues) queueWake(q *waitQueue) error {
	ctx := qs.nodeCtx
	if p := q.head(""); p != nil {
		ctx = flow.With(ctx, p.waiter.flow)
	}
	c := newCall(ctx, [][]byte{nil})
	c.items[0].mutation = &lease.Mutation{Key: q.key}
	c.items[0].wake = true
	return qs.queue.add(c)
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
