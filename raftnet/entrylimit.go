package raftnet

import "time"

// This file limits the number of items in a log entry. A renewal waits for the entries ahead of it, so each
// entry must be quick to apply. Its size in bytes does not predict that, because a small mutation can
// rewrite a large record. The proposer therefore times each entry, and derives the limits for the next one.
//
// There are two limits: itemLimit for all items, and normalLimit for the "normal" ones, such as acquires, which
// lack the priority of renewals.

const (
	// The limit for all items stays in this range.
	minEntryItems, maxEntryItems = 256, 4096
	// The limit can rise to fullBatchItems immediately, so that the largest batch of one client fits into an
	// entry. Beyond that, an entry may have at most twice the items of the previous one.
	fullBatchItems = 1280
	// Applying an entry should take at most applyTarget or, if that is longer, the time of applyWrites log
	// writes.
	applyTarget = 20 * time.Millisecond
	applyWrites = 4
	// The limit for normal items falls as the load rises, and reaches minNormalItems at throttleSaturation.
	throttleSaturation, minNormalItems = 0.5, 32
)

// entryCost describes the latest applied entry.
type entryCost struct {
	items        int
	apply, write time.Duration // the time in the state machine, and the time to write it to the log
}

// itemLimit returns how many items the next entry may have. After a small entry, the fixed overhead makes
// items look more expensive than they are. At worst, that splits the start of a burst into more entries.
func (c entryCost) itemLimit() int {
	return min(c.capacity(), max(fullBatchItems, 2*c.items))
}

// capacity returns how many items can be applied in time, at the speed of this entry. For example, if 1,000
// items took 40 ms, then 500 fit into the 20 ms of applyTarget.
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

// fill returns the share of its capacity that the entry used.
func (c entryCost) fill() float64 { return float64(c.items) / float64(c.capacity()) }

// adaptEntries sets the proposal queue's limits, after an entry with that many items was applied. It returns
// the cost of that entry.
func (p *proposer) adaptEntries(items int) entryCost {
	cost := entryCost{items: items}
	cost.apply, _ = p.timings.applies.last()
	cost.write, _ = p.timings.writes.last()
	normal := cost.normalLimit(p.load.saturation())
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	p.queue.maxItems = cost.itemLimit()
	p.queue.maxNormal = normal
	return cost
}
