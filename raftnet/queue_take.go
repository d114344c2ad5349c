package raftnet

import "math"

// This file chooses the mutations ("items") for the next log entry. It takes them out of the [proposalQueue], by
// priority, until the entry is full. Within a priority, each client has a [lane] of items, and the lanes take turns, so
// that a busy client cannot starve the others. The priorities are, in order:
//
//	priorityFirst    the release of a grant that reached no client
//	priorityRenewal  renewals
//	priorityNormal   other mutations, such as acquires
//	priorityLast     the final item of a node that is stopping

// Renewals leave 1/normalShare of an entry to other mutations. Any client can send renewals, even for
// leases that it does not hold, and could otherwise block all acquires.
const normalShare = 16

// batch is the content of an entry that is being packed.
type batch struct {
	items []*item
	// count and bytes are the space that is used or reserved.
	count, bytes int
}

func (b *batch) reserve(it *item) {
	b.count++
	b.bytes += len(it.body)
}

func (b *batch) add(it *item) {
	b.reserve(it)
	b.items = append(b.items, it)
}

// batchLimit is the size up to which a batch may grow.
type batchLimit struct{ items, bytes int }

func (l batchLimit) withoutNormalShare() batchLimit {
	return batchLimit{items: l.items - l.items/normalShare, bytes: l.bytes - l.bytes/normalShare}
}

func (b *batch) fits(it *item, limit batchLimit) bool {
	if b.count == 0 { // an item that exceeds the limits gets an entry of its own
		return true
	}
	return b.count < limit.items && b.bytes+len(it.body) <= limit.bytes
}

// takeBatch removes and returns the items for one entry, of at most maxBytes together. Items whose callers have stopped
// waiting are dropped.
//
// Renewals and normal items share the entry, and are served only once priorityFirst is "drained": all its items have
// fit. priorityLast is served only once all other priorities are drained.
func (q *proposalQueue) takeBatch(maxBytes int) []*item {
	q.mu.Lock()
	defer q.mu.Unlock()

	b := batch{items: make([]*item, 0, min(q.count, q.maxItems))}
	whole := batchLimit{items: q.maxItems, bytes: maxBytes}

	drained := q.fillLocked(&b, priorityFirst, whole.withoutNormalShare())
	if drained {
		drained = q.fillSharedLocked(&b, whole)
	}
	if drained {
		q.fillLocked(&b, priorityLast, whole)
	}
	return b.items
}

// fillSharedLocked divides the rest of b between renewals and normal items, and reports whether all of both fit.
//
// For example, if an entry holds 160 items, renewals get the first 150. If 4 normal items are queued, they come next,
// and renewals get the remaining 6 as well.
func (q *proposalQueue) fillSharedLocked(b *batch, whole batchLimit) (drained bool) {
	q.fillLocked(b, priorityRenewal, whole.withoutNormalShare())

	normal := batchLimit{items: min(whole.items, b.count+q.maxNormal), bytes: whole.bytes}
	normalDrained := q.fillLocked(b, priorityNormal, normal)

	renewalsDrained := q.fillLocked(b, priorityRenewal, whole)
	return normalDrained && renewalsDrained
}

// prependRenewals takes renewals from the queue, and returns them followed by leftovers. leftovers are items that were
// already taken, but did not fit into the previous entry. Renewals are more urgent, so they overtake those items.
func (q *proposalQueue) prependRenewals(leftovers []*item, maxBytes int) []*item {
	q.mu.Lock()
	defer q.mu.Unlock()
	var renewals batch
	renewals.reserve(leftovers[0]) // keep room for one leftover, so that renewals cannot starve them
	q.fillLocked(&renewals, priorityRenewal, batchLimit{items: q.maxItems, bytes: maxBytes})
	return append(renewals.items, leftovers...)
}

// failAll fails all queued items with err. None of them has been proposed.
func (q *proposalQueue) failAll(err error) {
	var all batch
	q.mu.Lock()
	for p := range priorities {
		q.fillLocked(&all, p, batchLimit{items: math.MaxInt, bytes: math.MaxInt})
	}
	q.mu.Unlock()
	finishAll(all.items, err)
}

// fillLocked moves items of one priority to b, and reports whether all of them fit.
func (q *proposalQueue) fillLocked(b *batch, p priority, limit batchLimit) (drained bool) {
	for q.lanes.hasItems(p) {
		completed := q.takeTurnLocked(b, q.lanes.current(p), limit)
		if !completed {
			return false // the lane continues its turn in the next batch
		}
		q.lanes.endTurn(p)
	}
	return true
}

// takeTurnLocked moves items from l to b until l is empty or has used up its turn. It returns false if b is
// full before that.
func (q *proposalQueue) takeTurnLocked(b *batch, l *lane, limit batchLimit) (completed bool) {
	var previous *item // the latest that this turn has added
	for l.hasTurnLeft() {
		it := l.items[0]
		if !b.fits(it, limit) {
			return false
		}
		q.popLocked(l)

		claimed := it.claimAfter(previous)
		if claimed {
			b.add(it)
			l.charge(it)
			previous = it
		}
	}
	return true
}

// claimAfter marks the item as packed into an entry, or returns false if its caller has stopped waiting.
//
// previous is the item that was claimed just before, or nil. Checking the caller's context is slow, so it is skipped if
// previous has the same caller.
func (it *item) claimAfter(previous *item) bool {
	sameCall := previous != nil && previous.call == it.call
	if !sameCall && it.call.ctx.Err() != nil {
		return false
	}
	return it.state.CompareAndSwap(waiting, packed)
}
