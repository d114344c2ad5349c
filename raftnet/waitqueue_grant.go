package raftnet

import (
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file hands a key to the first of its waiters, the clients that wait in line for it.
//
// The leader collects pending mutations, each an [item], into one log entry. Before it encodes the entry,
// [waitQueues.plan] inserts an acquire for a waiter wherever the key may become free. A release and the next grant thus
// commit together.
//
// Inserting the acquire is called "trying" the waiter. It is harmless if the key turns out to be held: the state
// machine rejects the acquire, and the waiter keeps waiting.
//
// A waiter can be tried only while its client has a request open, a [poll], through which the grant is returned.
// firstPoll returns the poll of the first waiter that can be tried.

// grantCause is the trigger of a waiter's acquire, as a metric label.
type grantCause string

const (
	causeRelease grantCause = "release"
	causeExpiry  grantCause = "expiry"
	causeNamed   grantCause = "named" // a release has named the waiter as the next owner, in item.to
)

// needPlan reports whether items must go through plan(): there are waiters, a release names
// the next owner, or a lease with waiters has ended.
func (qs *waitQueues) needPlan(items []*item) bool {
	if qs.counts.total.Load() > 0 {
		return true
	}
	for _, it := range items {
		if it.to != "" || it.kind == itemExpiryMarker {
			return true
		}
	}
	return false
}

// plan returns the items of the next entry, with the acquires of waiters added. The first waiter of a key is
// tried directly after each release of the key, and before the first acquire by another caller.
//
// For example, if A holds a key, and B and C wait for it in that order:
//
//	item                planned
//	release by A        release by A, acquire by B
//	release by A to C   release by A, acquire by C
//	acquire by D        acquire by B, acquire by D   (if the lease has expired, D must not overtake B)
//	expiry marker       acquire by B
//
// An expiry marker is a placeholder that the leader queues when a lease with waiters expires. It never reaches the log.
func (qs *waitQueues) plan(items []*item) []*item {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	const expectedWaiters = 8
	pl := planner{queues: qs, tried: map[string]bool{}}
	planned := make([]*item, 0, len(items)+expectedWaiters)
	for _, it := range items {
		planned = pl.appendItem(planned, it)
	}
	return planned
}

// planner is the state of one call of [waitQueues.plan], which holds the lock of the queues.
type planner struct {
	queues *waitQueues
	tried  map[string]bool // the keys for which a waiter has had its chance in this plan
}

// appendItem plans one item. An item that must not reach the log is left out, and gets its error here.
func (pl planner) appendItem(planned []*item, it *item) []*item {
	switch it.kind {
	case itemTick: // it has no mutation, and only commits the cluster clock
		return append(planned, it)
	case itemExpiryMarker:
		return pl.appendExpiry(planned, it.mutation.Key)
	case itemWaiterAcquire:
		return pl.appendWaiterAcquire(planned, it)
	default:
		return pl.appendMutation(planned, it)
	}
}

// appendWaiterAcquire plans an acquire that a waiter has queued itself, as it does when it joins the line. The acquire
// is dropped if its poll has returned meanwhile.
func (pl planner) appendWaiterAcquire(planned []*item, acquire *item) []*item {
	if acquire.poll.state == pollCompleted {
		pl.queues.setOutcomeLocked(acquire, protocol.Outcome{Err: lease.ErrUnavailable}) // nobody sees this error
		return planned
	}
	return pl.appendMutation(planned, acquire)
}

func (pl planner) appendMutation(planned []*item, it *item) []*item {
	m := it.mutation
	namesNextOwner := m.Op == lease.OpRelease && it.to != ""
	if namesNextOwner && !pl.queues.isStaleRelease(m) {
		return pl.appendNamedRelease(planned, it)
	}
	if pl.queues.keys[m.Key] == nil { // no waiters
		return append(planned, it)
	}

	switch {
	case m.Op == lease.OpRetire:
		it.finish(protocol.Outcome{Err: &lease.InUseError{Key: m.Key, Problem: "it has waiters"}})
		return planned
	case m.Op == lease.OpAcquire:
		return pl.appendAcquire(planned, it)
	case endsLease(it):
		return pl.appendRelease(planned, it)
	default:
		return append(planned, it)
	}
}

// endsLease reports whether the item ends a lease immediately, if it succeeds.
func endsLease(it *item) bool {
	m := it.mutation
	switch m.Op {
	case lease.OpRelease:
		return it.to != "" || m.Keep == 0 // Keep delays a release, unless that names the next owner
	case lease.OpEvict:
		return m.Mode == lease.EvictNow
	default:
		return false
	}
}

// appendExpiry replaces the expiry marker of a key with the acquire of the first waiter.
func (pl planner) appendExpiry(planned []*item, key string) []*item {
	q := pl.queues.keys[key]
	if q == nil {
		return planned
	}
	first := pl.untriedWaiter(q)
	if first == nil {
		pl.queues.cancelExpiryLocked(q) // q watches for the expiry again
		return planned
	}

	acquire := pl.queues.newAcquireLocked(first, causeExpiry)
	acquire.replacesMarker = true
	pl.tried[key] = true
	return append(planned, acquire)
}

// untriedWaiter returns the poll of the first waiter in q. It returns nil if this plan has tried a waiter for that key
// already, or if none can be tried now.
func (pl planner) untriedWaiter(q *waitQueue) *poll {
	if pl.tried[q.key] {
		return nil
	}
	return q.firstPoll(anyOwner)
}

// appendAcquire appends an acquire. The first waiter goes ahead of it, in case the lease has just expired.
func (pl planner) appendAcquire(planned []*item, acquire *item) []*item {
	q := pl.queues.keys[acquire.mutation.Key]
	if acquire.kind == itemWaiterAcquire {
		acquire.poll.waiter.firstAcquirePlanned = true // firstPoll skips a new waiter until its own acquire has been planned
	}
	if first := pl.untriedWaiter(q); first != nil && !acquire.belongsTo(first.waiter) {
		planned = append(planned, pl.queues.newAcquireLocked(first, causeExpiry))
	}
	pl.tried[q.key] = true
	return append(planned, acquire)
}

// appendRelease appends a release or an eviction, followed by the acquire of the first waiter.
func (pl planner) appendRelease(planned []*item, release *item) []*item {
	q := pl.queues.keys[release.mutation.Key]
	planned = append(planned, release)
	if first := q.firstPoll(anyOwner); first != nil {
		planned = append(planned, pl.queues.newAcquireLocked(first, causeRelease))
	}
	pl.tried[q.key] = true
	return planned
}

// appendNamedRelease appends a release that names the next owner, followed by that owner's acquire. It fails
// the release if that owner is not waiting.
func (pl planner) appendNamedRelease(planned []*item, release *item) []*item {
	key := release.mutation.Key
	var next *poll
	if q := pl.queues.keys[key]; q != nil {
		next = q.firstPoll(release.to)
	}
	if next == nil {
		release.finish(protocol.Outcome{Err: &lease.NotWaitingError{Key: key, Owner: release.to}})
		return planned
	}

	acquire := pl.queues.newAcquireLocked(next, causeNamed)
	pl.tried[key] = true
	return append(planned, release, acquire)
}

// isInserted reports whether the item is an acquire that a plan has added.
func (it *item) isInserted() bool { return it.cause != "" }

// belongsTo reports whether the item is the acquire of a poll of w.
func (it *item) belongsTo(w *waiter) bool { return it.poll != nil && it.poll.waiter == w }

// replan keeps the waiters' order among items that were planned already, but did not fit into the previous entry.
//
// The leader puts new renewals ahead of those leftover items, and the renewal of a session can include releases. A
// leftover acquire by D would then find its key free, and overtake the waiters. So replan inserts the first waiter, B:
//
//	items     new release by A, leftover acquire by D
//	planned   new release by A, acquire by B, leftover acquire by D
//
// Unlike plan(), it adds nothing after a release that no acquire follows. Otherwise the leftover items could
// grow with every entry, and never be used up.
func (qs *waitQueues) replan(items []*item) []*item {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	planned := make([]*item, 0, len(items))
	released := map[string]bool{}
	for _, it := range items {
		switch m := it.mutation; {
		case m == nil || qs.keys[m.Key] == nil: // a tick, or a key without waiters
		case m.Op == lease.OpRelease:
			released[m.Key] = true
		case m.Op == lease.OpAcquire && released[m.Key]:
			delete(released, m.Key)
			first := qs.keys[m.Key].firstPoll(anyOwner)
			// Nobody is overtaken if plan() has inserted this acquire for a waiter, or if it is the first waiter's own.
			overtakes := first != nil && !it.isInserted() && !it.belongsTo(first.waiter)
			if overtakes {
				planned = append(planned, qs.newAcquireLocked(first, causeRelease))
			}
		}
		planned = append(planned, it)
	}
	return planned
}

// isStaleRelease reports whether the local state shows that m is not for the current lease. Such a release is a retry
// or is late, and cannot name the next owner.
func (qs *waitQueues) isStaleRelease(m *protocol.Mutation) bool {
	view, err := qs.readKey(m.Key)
	if err != nil {
		return false // the state machine checks the release in any case
	}
	return view.Record.Owner != m.Owner || view.Record.Epoch != m.Epoch || view.Record.ExpiredAt(view.Now)
}
