package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// A "waiter" is a client that waits in line for a held key, by sending one request ("poll") after another. This file
// gives the key to the first waiter when the current lease expires. No log entry announces an expiry, so the leader has
// to watch for it:
//
//  1. Each key with waiters has a wait queue q, which caches the key's lease in q.record.
//  2. scheduleLocked sets q.deadline to the end of that lease. The heap qs.deadlines orders the queues by deadline.
//  3. At the deadline, run adds a placeholder, the "expiry marker", to the proposal queue.
//  4. When the marker's turn comes, the proposer replaces it with an acquire for the first waiter that has an open
//     poll.

// scheduleLocked updates the deadline of q. If that is now the earliest deadline, it wakes [waitQueues.run], which may
// be sleeping until a later one.
func (qs *waitQueues) scheduleLocked(q *waitQueue) {
	deadline := qs.deadlineForLocked(q)
	if deadline == q.deadline {
		return
	}
	qs.setDeadlineLocked(q, deadline)
	if first, _, _ := qs.deadlines.First(); first == q {
		wakeup.Signal(qs.recheck)
	}
}

// deadlineForLocked returns the end of the lease for which q waits, or noDeadline if there is nothing to do then.
func (qs *waitQueues) deadlineForLocked(q *waitQueue) lease.Instant {
	switch {
	case q.expiryInProgress, !q.hasRecord():
		return noDeadline
	case qs.keys[q.key] != q: // q was dropped: its last waiter has left, or the leadership has ended
		return noDeadline
	case q.firstPoll(anyOwner) == nil: // no waiter can take the key now
		return noDeadline
	default:
		return q.record.LeaseUntil
	}
}

// waitRecheck is the longest time between two checks of the deadlines while there are waiters:
// timers do not follow the cluster clock exactly.
const waitRecheck = 100 * time.Millisecond

// expiryBatch limits the keys that checkDeadlines handles at a time. When a session expires, all its keys are due at
// once, and holding qs.mu for all of them would block the proposer.
const expiryBatch = 256

// run handles the leases that expire, and removes the waiters that have stopped polling.
func (qs *waitQueues) run() {
	for {
		var again <-chan time.Time
		wait, needed := qs.checkDeadlines()
		if needed {
			again = time.After(min(wait, waitRecheck))
		}
		select {
		case <-qs.nodeCtx.Done():
			return
		case <-qs.recheck:
		case <-again:
		}
	}
}

// checkDeadlines handles all that is due, and returns the time until the next check. None is needed if there are no
// waiters, or this node is not the leader.
func (qs *waitQueues) checkDeadlines() (next time.Duration, needed bool) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.removeAbsentLocked()
	now, isLeader := qs.clusterNow()
	if !isLeader || len(qs.keys) == 0 {
		return 0, false
	}
	return qs.markExpiredLocked(now), true
}

// removeAbsentLocked removes the waiters that have been "absent", that is, without an open poll, for too long. Unlike
// leases, which expire on the cluster clock, absences are timed on this node's monotonic clock.
func (qs *waitQueues) removeAbsentLocked() {
	for w, until := range qs.absent {
		if qs.now() >= until {
			qs.leaveLineLocked(w)
			qs.deleteIfDoneLocked(w)
		}
	}
}

// markExpiredLocked queues a marker for each key whose lease has expired. It returns the time until the next check.
func (qs *waitQueues) markExpiredLocked(now lease.Instant) time.Duration {
	for range expiryBatch {
		q, deadline, ok := qs.deadlines.First()
		if !ok {
			return waitRecheck
		}
		if deadline > now {
			return deadline.Sub(now)
		}

		// The cached lease may be out of date, because renewing a session extends its leases without naming their keys.
		// So reread it. If it was extended, that moves q to its new deadline in the heap.
		qs.refreshLocked(q)
		if q.deadline > now {
			continue
		}
		if err := qs.beginExpiryLocked(q); err != nil {
			return waitRecheck // q is still due, so the next check retries
		}
	}
	wakeup.Signal(qs.recheck) // more keys may be due, so cut the following sleep short
	return waitRecheck
}

// beginExpiryLocked queues the expiry marker of q, and takes q off the heap until the marker has an outcome.
func (qs *waitQueues) beginExpiryLocked(q *waitQueue) error {
	// The proposal queue has limits for each client ("flow"). The marker counts for the first waiter's client.
	ctx := qs.nodeCtx
	if p := q.firstPoll(anyOwner); p != nil {
		ctx = flow.With(ctx, p.waiter.flow)
	}
	if err := qs.proposals.add(newExpiryMarker(ctx, q.key)); err != nil {
		return err
	}
	q.expiryInProgress = true
	qs.setDeadlineLocked(q, noDeadline)
	return nil
}

// cancelExpiryLocked makes q watch for the expiry again, after its marker was dropped without an acquire.
func (qs *waitQueues) cancelExpiryLocked(q *waitQueue) {
	q.expiryInProgress = false
	qs.scheduleLocked(q)
}

// deadlineHeap is a heap of wait queues by deadline.
type deadlineHeap = timerheap.Heap[lease.Instant, *waitQueue]

// deadlineEntry is the entry of a wait queue in a deadlineHeap.
type deadlineEntry = timerheap.Timer[lease.Instant, *waitQueue]

// setDeadlineLocked sets the deadline of q, and updates the heap, which has only the queues with a deadline.
func (qs *waitQueues) setDeadlineLocked(q *waitQueue, deadline lease.Instant) {
	q.deadline = deadline
	if q.deadline == noDeadline {
		qs.deadlines.Remove(&q.scheduled)
	} else {
		qs.deadlines.Set(&q.scheduled, q, q.deadline)
	}
}
