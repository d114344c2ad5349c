package raftnet

import "time"

// batcher chooses the mutations ("items") of each log entry that the leader proposes. It is not safe for concurrent
// use.
//
// It takes a batch from the queue, and lets the wait queues "plan" it: after the release of a key, for example, they
// insert an acquire for the first client that waits for that key. That can make the batch too large for one entry. The
// excess is then carried over to the next entries, before another batch begins.
type batcher struct {
	queue     *proposalQueue
	waits     *waitQueues
	maxBytes  int     // of one entry
	carryOver []*item // items that have left the queue, but did not fit into the latest entry
}

// due reports whether it is time to propose an entry.
//
// Items that are not urgent "linger": they wait briefly for others with which to share an entry. If the queue has only
// such items, due also returns a timer that fires when their wait is over. Otherwise timer is nil.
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

// beginBatch takes a new batch from the queue, and inserts the acquires of waiting clients.
func (b *batcher) beginBatch() []*item {
	items := b.waits.takeBatch(b.maxBytes)
	if !b.waits.needPlan(items) {
		return items
	}
	return b.waits.plan(items)
}

// continueBatch returns the items that were carried over. They can fill many entries, so renewals that have arrived
// meanwhile go first, in up to half of the entry.
func (b *batcher) continueBatch() []*item {
	items := b.queue.prependRenewals(b.carryOver, b.maxBytes/2)
	// The renewal of a session can also release keys. Plan again, so that no carried-over acquire takes such a key
	// ahead of the clients that wait for it.
	return b.waits.replan(items)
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
