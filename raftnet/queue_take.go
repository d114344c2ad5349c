package raftnet

import "math"

// This file takes items out of the [proposalQueue], by priority, until a log entry is full.

// Renewals leave 1/normalShare of an entry to other mutations. Any client can send renewals, even for
// leases that it does not hold, and could otherwise block all acquires.
const normalShare = 16

// batch is the content of an entry that is being packed.
type batch struct {
	items []*item
	bytes int
}

// batchLimit is the size up to which a batch may grow.
type batchLimit struct{ items, bytes int }

func (l batchLimit) withoutNormalShare() batchLimit {
	return batchLimit{items: l.items - l.items/normalShare, bytes: l.bytes - l.bytes/normalShare}
}

func (b *batch) fits(it *item, limit batchLimit) bool {
	if len(b.items) == 0 { // an item that exceeds the limits gets an entry of its own
		return true
	}
	return len(b.items) < limit.items && b.bytes+len(it.body) <= limit.bytes
}

// takeBatch removes the next items, of at most maxBytes together, and marks them packed. Items
// whose callers have stopped waiting are dropped.
func (q *proposalQueue) takeBatch(maxBytes int) []*item {
	q.mu.Lock()
	defer q.mu.Unlock()

	b := batch{items: make([]*item, 0, min(q.count, q.maxItems))}
	whole := batchLimit{items: q.maxItems, bytes: maxBytes}

	// The two highest priorities go first, but leave a share of the entry free.
	firstDrained := q.fillLocked(&b, priorityFirst, whole.withoutNormalShare())
	if !firstDrained {
		return b.items
	}
	q.fillLocked(&b, priorityRenewal, whole.withoutNormalShare())

	// Normal items may use the rest, up to their own limit.
	normal := batchLimit{items: min(whole.items, len(b.items)+q.maxNormal), bytes: whole.bytes}
	normalDrained := q.fillLocked(&b, priorityNormal, normal)

	// Renewals get whatever is still free.
	renewalsDrained := q.fillLocked(&b, priorityRenewal, whole)
	if renewalsDrained && normalDrained {
		q.fillLocked(&b, priorityLast, whole)
	}
	return b.items
}

// prependRenewals lets queued renewals overtake leftovers, the items that did not fit into the previous entry.
// It takes the renewals from the queue, and returns them followed by leftovers.
func (q *proposalQueue) prependRenewals(leftovers []*item, maxBytes int) []*item {
	q.mu.Lock()
	defer q.mu.Unlock()
	// The batch starts with leftovers[0] only to reserve space for it, so that renewals cannot starve the
	// leftovers.
	b := batch{items: leftovers[:1:1], bytes: len(leftovers[0].body)}
	q.fillLocked(&b, priorityRenewal, batchLimit{items: q.maxItems, bytes: maxBytes})
	renewals := b.items[1:]
	return append(renewals, leftovers...)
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
	var checked *call // reading a context is slow, so do it only once for consecutive items of a call
	for l.hasTurnLeft() {
		it := l.items[0]
		if !b.fits(it, limit) {
			return false
		}
		q.popLocked(l)

		abandoned := it.call != checked && it.call.ctx.Err() != nil
		if abandoned {
			continue
		}
		if taken := it.state.CompareAndSwap(waiting, packed); !taken {
			continue
		}

		checked = it.call
		b.items = append(b.items, it)
		b.bytes += len(it.body)
		l.charge(it)
	}
	return true
}
