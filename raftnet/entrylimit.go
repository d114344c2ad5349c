package raftnet

import "time"

// This file limits the number of items in a log entry. A renewal waits for the entries ahead of it, so each
// entry must be quick to apply. Its size in bytes does not predict that, because a small mutation can
// rewrite a large record. The proposer therefore times each entry, and derives the limits for the next one.
//
// There are two limits. itemLimit applies to all items. normalLimit applies to the "normal" items, such as acquires,
// which lack the priority of renewals. It slows down new leases before their renewals overload the leader.

// The constants of itemLimit.
const (
	// The limit stays in this range.
	minEntryItems = 256
	maxEntryItems = 4096
	// fullBatchItems is enough for the largest batch of one client.
	fullBatchItems = 1280
	// Applying an entry should take at most applyTarget or, if that is longer, the time of applyWrites log
	// writes.
	applyTarget = 20 * time.Millisecond
	applyWrites = 4
)

// The constants of normalLimit, which falls as the load rises, and reaches minNormalItems at throttleSaturation.
const (
	minNormalItems     = 32
	throttleSaturation = 0.5
)

// entryCost describes the latest applied entry.
type entryCost struct {
	items        int
	apply, write time.Duration // the time in the state machine, and the time to write it to the log
}

// itemLimit returns how many items the next entry may have.
func (c entryCost) itemLimit() int {
	// Entries grow gradually: at most twice the items of the previous one, except that a full batch need not wait.
	growthLimit := max(fullBatchItems, 2*c.items)
	return min(c.capacity(), growthLimit)
}

// capacity returns how many items can be applied in time, at the speed of this entry. For example, if 1,000
// items took 40 ms, then 500 fit into the 20 ms of applyTarget.
//
// For a small entry, the result is too low, because the fixed overhead counts as the cost of its few items. At worst,
// that splits the start of a burst into more entries.
func (c entryCost) capacity() int {
	budget := max(applyTarget, applyWrites*c.write)
	fit := int64(c.items) * int64(budget) / int64(max(c.apply, time.Nanosecond)) // never divides by 0
	return int(max(minEntryItems, min(fit, maxEntryItems)))
}

// normalLimit returns how many normal items the next entry may have. saturation is the load of renewals, where
// 1 is the level at which new leases are rejected.
//
// A new lease adds to that load only seconds later, when it is first renewed. Acquires must therefore slow down
// early: the limit is 4,096 at a saturation of 0, 2,048 at 0.25, and 32 from 0.5 on.
func (c entryCost) normalLimit(saturation float64) int {
	// A slow disk writes fewer entries per second, so each gets a higher minimum: 5 times as high if a write
	// takes 100 ms.
	least := minNormalItems * int(max(1, c.write/applyTarget))
	headroom := 1 - saturation/throttleSaturation
	return max(least, int(maxEntryItems*headroom))
}

// adaptEntries sets the proposal queue's limits, after an entry with that many items was applied.
func (p *proposer) adaptEntries(items int) {
	cost := entryCost{items: items}
	cost.apply, _ = p.timings.applies.last()
	cost.write, _ = p.timings.writes.last()
	normal := cost.normalLimit(p.load.saturation())
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	p.queue.maxItems = cost.itemLimit()
	p.queue.maxNormal = normal
}
