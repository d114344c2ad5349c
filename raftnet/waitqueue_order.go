package raftnet

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// This file maintains q.order, the line of waiters for one key. It is sorted by w.since, the time at which each
// began to wait, and then by w.number, the order of arrival. w.inLine says whether w is in the line.

// joinLineLocked places w in the line, by the time since which it has waited. That lets waiters regain their order at
// a new leader.
//
// The time comes from the client, which could lie. So w never overtakes a waiter of another authenticated client
// (w.flow names the client). Without authentication the time is trusted, since any client could evict the lease anyway.
func (qs *waitQueues) joinLineLocked(w *waiter) {
	// Look at the waiters that w would overtake, from the back. Stop directly behind one that it must not.
	for _, other := range slices.Backward(w.queue.order) {
		if other.since < w.since {
			break
		}
		if other.flow != w.flow && flow.IsIdentity(other.flow) {
			w.since = other.since + time.Nanosecond
			break
		}
	}
	w.inLine = true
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

// anyOwner makes firstPoll consider all waiters.
const anyOwner = ""

// firstPoll returns the newest poll of the first waiter with that owner, or nil if there is none. A poll is one of the
// successive requests by which a client waits. The search skips the waiters that cannot be given the key now: those
// between two polls, and new ones whose first acquire has not been proposed yet.
func (q *waitQueue) firstPoll(owner string) *poll {
	for _, w := range q.order {
		otherOwner := owner != anyOwner && w.name.owner != owner
		if !w.proposed || otherOwner {
			continue
		}
		if p := w.newestPoll(); p != nil {
			return p
		}
	}
	return nil
}

// leaveLineLocked takes w out of the line.
func (qs *waitQueues) leaveLineLocked(w *waiter) {
	if !w.inLine {
		return
	}
	w.inLine = false
	delete(qs.absent, w)
	if at, in := w.queue.find(w); in {
		w.queue.order = slices.Delete(w.queue.order, at, at+1)
	}
	qs.scheduleLocked(w.queue) // with nobody left in line, the expiry of the lease needs no timer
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
	end := min(first+req.PageSize, len(q.order))
	for i, w := range q.order[first:end] {
		page.Waiters = append(page.Waiters, lease.Waiter{
			Position: first + i + 1,
			Owner:    w.name.owner,
			Waited:   now - w.since,
			Absent:   w.newestPoll() == nil,
		})
	}
	return page
}
