package raftnet

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// This file maintains q.order, the line of the clients that wait for one key. It is sorted by w.since, the time at
// which each began to wait, and then by w.number, the order of arrival at this leader.

// joinLineLocked places w in the line, by w.since. The client reports that time, so that waiters regain their order
// after a change of leader.
//
// A client could lie, to get ahead. So w never overtakes a waiter of another authenticated client: if bob has waited
// for 5 s, and alice arrives and claims 9 s, she goes directly behind bob. w.flow is the client's identity or, without
// authentication, its address. In that case the time is trusted, since any client could evict the lease anyway.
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

// firstPoll finds the waiter that is next to get the key, among those with the given owner, and returns its newest
// poll, or nil. A client waits by sending one acquire request after another, and each is a "poll".
//
// It skips the waiters that cannot be given the key now: those that are between two polls, and new ones whose first
// acquire has not been proposed yet.
func (q *waitQueue) firstPoll(owner string) *poll {
	for _, w := range q.order {
		otherOwner := owner != anyOwner && w.name.owner != owner
		if !w.firstAcquirePlanned || otherOwner {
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
