package connlimit

import (
	"container/list"
)

// When a [budget] of CPU time is exhausted, work waits here. Each remote address has an [account], with queues of its
// own. The next waiter is chosen in two steps: [roundRobin.pop] chooses the queue, so that addresses take turns, and
// [queue.chooseWaiter] chooses within it.

// waiter is work that waits for its budget.
type waiter struct {
	work
	granted chan struct{} // closed when the work may proceed
	queue   *queue        // of its account
	entry   *list.Element // in queue
}

// roundRobin lets the queues of many accounts take turns. The mutex of its budget guards it.
type roundRobin struct {
	queues  list.List // of *queue: those that have waiters, in the order of their turns
	waiting int       // the number of waiters in all queues
}

// push adds w to w.queue.
func (r *roundRobin) push(w *waiter) {
	q := w.queue
	if q.isEmpty() {
		q.turn = r.queues.PushBack(q)
	}
	w.entry = q.listFor(w.stage).PushBack(w)
	r.waiting++
}

func (r *roundRobin) remove(w *waiter) {
	q := w.queue
	q.listFor(w.stage).Remove(w.entry)
	r.waiting--
	if q.isEmpty() {
		r.queues.Remove(q.turn)
		q.turn = nil
	}
}

// pop removes and returns a waiter of the first account that can pay, and moves its queue to the back. It returns nil
// if no account can pay.
func (r *roundRobin) pop(canPay func(*account) bool) *waiter {
	for turn := r.queues.Front(); turn != nil; turn = turn.Next() {
		q := turn.Value.(*queue)
		if canPay(q.account) {
			r.queues.MoveToBack(turn)
			w := q.chooseWaiter()
			r.remove(w)
			return w
		}
	}
	return nil
}

// queue holds waiters of one account.
type queue struct {
	account *account
	// arrivals has the waiters of new connections, which have not been granted any work yet. others has the rest.
	// Both are oldest first.
	arrivals, others list.List
	// turn is its element in roundRobin.queues, or nil while it is empty.
	turn *list.Element
	// lastCandidate is the index of the candidate that chooseWaiter chose last.
	lastCandidate int
}

func (q *queue) isEmpty() bool { return q.arrivals.Len()+q.others.Len() == 0 }

func (q *queue) listFor(s stage) *list.List {
	if s == arriving {
		return &q.arrivals
	}
	return &q.others
}

// chooseWaiter returns the waiter to serve next. q must not be empty.
//
// Strict first-in, first-out order would fail under a flood: every new connection would time out before it reached
// the front. Serving the newest lets at least some succeed. So three candidates take turns: the oldest arrival, the
// newest arrival and the oldest other waiter.
func (q *queue) chooseWaiter() *waiter {
	candidates := [...]*list.Element{q.arrivals.Front(), q.arrivals.Back(), q.others.Front()}
	for {
		q.lastCandidate = (q.lastCandidate + 1) % len(candidates)
		if next := candidates[q.lastCandidate]; next != nil {
			return next.Value.(*waiter)
		}
	}
}
