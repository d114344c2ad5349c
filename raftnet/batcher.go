package raftnet

import "time"

// batcher chooses the items of each log entry. It is not safe for concurrent use.
//
// It takes a batch from the queue, and lets the wait queues insert the acquires of waiters, for example after the
// release of their key. That can make the batch too large for one entry, so the excess is carried over.
type batcher struct {
	queue     *proposalQueue
	waits     *waitQueues
	maxBytes  int     // of one entry
	carryOver []*item // items that have left the queue, but did not fit into the latest entry
}

// due reports whether it is time for an entry. Items that are not urgent first linger in the queue, in the hope of
// sharing an entry with others. If there are only such items, timer fires when they are due. Otherwise it is nil.
func (b *batcher) due() (due bool, timer <-chan time.Time) {
	left, queued := b.queue.lingerLeft()
	switch {
	case b.hasCarryOver():
		return true, nil
	case !queued:
		return false, nil
	case left > 0:
		return false, time.After(left)
	default:
		return true, nil
	}
}

// nextItems returns the items of the next entry.
func (b *batcher) nextItems() []*item {
	var items []*item
	if b.hasCarryOver() {
		items = b.continueBatch()
	} else {
		items = b.beginBatch()
	}
	items, b.carryOver = splitAtSize(items, b.maxBytes)
	return items
}

func (b *batcher) hasCarryOver() bool { return len(b.carryOver) > 0 }

func (b *batcher) beginBatch() []*item {
	items := b.waits.takeBatch(b.maxBytes)
	if !b.waits.needPlan(items) {
		return items
	}
	return b.waits.plan(items)
}

// continueBatch returns the items that were carried over. They can fill many entries, so new renewals go first.
func (b *batcher) continueBatch() []*item {
	items := b.queue.prependRenewals(b.carryOver, b.maxBytes/2)
	return b.waits.replan(items) // a session's renewal can release keys that have waiters
}

func (b *batcher) failCarryOver(err error) {
	finishAll(b.carryOver, err)
	b.carryOver = nil
}

// splitAtSize returns the leading items that fit into maxBytes, and the rest. The first item always fits.
func splitAtSize(items []*item, maxBytes int) (fitting, rest []*item) {
	size := 0
	for i, it := range items {
		size += len(it.body)
		if size > maxBytes && i > 0 {
			return items[:i:i], items[i:]
		}
	}
	return items, nil
}
