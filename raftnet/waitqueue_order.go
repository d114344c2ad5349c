package raftnet

import (
	"cmp"
	"slices"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// This file maintains the order of the waiters for one key. See [waitQueues] for the terms.

// insert places w in the queue, by the time since which it has waited. That lets waiters regain their order at
// a new leader.
//
// The time comes from the client, which could lie. So w goes behind all waiters of other authenticated
// identities. Without authentication it is trusted, since any client could evict the lease anyway.
func (qs *waitQueues) insert(w *waiter) {
	for _, other := range slices.Backward(w.queue.order) {
		if other.since < w.since {
			break
		}
		if other.flow != w.flow && flow.IsIdentity(other.flow) {
			w.since = other.since + 1
			break
		}
	}
	w.queued = true
	at, _ := w.queue.find(w)
	w.queue.order = slices.Insert(w.queue.order, at, w)
}

// find returns the index of w in the order, or where it would be inserted.
func (q *waitQueue) find(w *waiter) (int, bool) {
	return slices.BinarySearchFunc(q.order, w, (*waiter).compare)
}

func (w *waiter) compare(other *waiter) int {
	return cmp.Or(cmp.Compare(w.since, other.since), cmp.Compare(w.number, other.number))
}

// head returns the newest poll of the first waiter, or of the first waiter of that owner if
// owner is not empty. Waiters that have no poll at present are skipped. It returns nil if there
// is none.
func (q *waitQueue) head(owner string) *poll {
	for _, w := range q.order {
		if !w.proposed || owner != "" && w.name.owner != owner {
			continue
		}
		if p := w.newest(); p != nil {
			return p
		}
	}
	return nil
}

// remove takes w out of the queue.
func (qs *waitQueues) remove(w *waiter) {
	if !w.queued {
		return
	}
	w.queued = false
	delete(qs.absent, w)
	if at, in := w.queue.find(w); in {
		w.queue.order = slices.Delete(w.queue.order, at, at+1)
	}
	qs.schedule(w.queue)
}

// waiters returns a page of the waiters of a key, in the order of its queue.
func (qs *waitQueues) waiters(req lease.WaitersRequest) lease.WaitersPage {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q := qs.keys[req.Key]
	if q == nil {
		return lease.WaitersPage{}
	}

	page := lease.WaitersPage{Total: len(q.order)}
	now := qs.now()
	first := min(req.Skip, len(q.order))
	for i, w := range q.order[first:min(first+req.PageSize, len(q.order))] {
		page.Waiters = append(page.Waiters, lease.Waiter{
			Position: first + i + 1,
			Owner:    w.name.owner,
			Waited:   now - w.since,
			Absent:   w.newest() == nil,
		})
	}
	return page
}
