package raftnet

import (
	"container/heap"
	"errors"
	"time"

	"github.com/leasenode/leasenode/internal/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// updateRecord stores the record that the outcome of a mutation in entry number has.
func (qs *waitQueues) updateRecord(number uint64, m *lease.Mutation, outcome lease.Outcome) {
	record := outcome.Answer.Record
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
	if q := qs.keys[m.Key]; q != nil && number >= q.recordFrom {
		q.record, q.recordFrom = record, number
		qs.schedule(q)
	}
}

// schedule sets when the first waiter is tried: at the end of the lease, unless it is being
// tried already.
func (qs *waitQueues) schedule(q *waitQueue) {
	deadline := q.record.LeaseUntil
	if q.waking || q.record.Epoch == 0 || qs.keys[q.key] != q || q.head("") == nil {
		deadline = noDeadline
	}
	if deadline == q.deadline {
		return
	}
	q.deadline = deadline
	qs.deadlines.fix(q)
	if q.heapIndex == 0 {
		wakeup.Signal(qs.wake)
	}
}

// waitRecheck is the longest time between two checks of the deadlines while there are waiters:
// the cluster clock also runs while the machine is suspended, but timers may not.
const waitRecheck = 100 * time.Millisecond

// waitLoop makes the first waiter of a key be tried when the lease ends, and removes waiters
// that send no further poll.
func (n *Node) waitLoop() {
	for {
		var again <-chan time.Time
		if wait := n.waits.wakeDue(); wait > 0 {
			again = time.After(min(wait, waitRecheck))
		}
		select {
		case <-n.ctx.Done():
			return
		case <-n.waits.wake:
		case <-again:
		}
	}
}

// wakeDue queues an item with wake set for each key whose deadline has passed, and returns the
// time until the next deadline, 0 if there are no waiters.
func (qs *waitQueues) wakeDue() time.Duration {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for w, until := range qs.absent {
		if qs.now() >= until {
			qs.remove(w)
			qs.forgetIfDone(w)
		}
	}
	now, leads := qs.clusterNow()
	if !leads || len(qs.keys) == 0 {
		return 0
	}
	for len(qs.deadlines) > 0 && qs.deadlines[0].deadline <= now {
		q := qs.deadlines[0]
		q.waking = true
		c := newCall(qs.nodeCtx, [][]byte{nil})
		c.items[0].mutation, c.items[0].wake = &lease.Mutation{Key: q.key}, true
		if err := qs.queue.add(c); err != nil {
			q.waking = false
			return waitRecheck
		}
		qs.schedule(q)
	}
	if len(qs.deadlines) == 0 {
		return waitRecheck
	}
	return qs.deadlines[0].deadline.Sub(now)
}

// deadlineHeap is a heap of wait queues by deadline.
type deadlineHeap []*waitQueue

func (d deadlineHeap) Len() int           { return len(d) }
func (d deadlineHeap) Less(i, j int) bool { return d[i].deadline < d[j].deadline }

func (d deadlineHeap) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].heapIndex, d[j].heapIndex = i, j
}

func (d *deadlineHeap) Push(x any) {
	q := x.(*waitQueue)
	q.heapIndex = len(*d)
	*d = append(*d, q)
}

func (d *deadlineHeap) Pop() any {
	last := len(*d) - 1
	q := (*d)[last]
	(*d)[last] = nil
	*d = (*d)[:last]
	q.heapIndex = -1
	return q
}

// fix moves, adds or removes a queue after its deadline has changed.
func (d *deadlineHeap) fix(q *waitQueue) {
	switch {
	case q.deadline == noDeadline && q.heapIndex >= 0:
		heap.Remove(d, q.heapIndex)
	case q.deadline == noDeadline:
	case q.heapIndex >= 0:
		heap.Fix(d, q.heapIndex)
	default:
		heap.Push(d, q)
	}
}
