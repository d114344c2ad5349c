package raftnet

import "time"

// This file limits the number of items in a log entry. A renewal waits for the entries ahead of it, so each
// entry must be quick to apply. Its size in bytes does not predict that, because a small mutation can
// rewrite a large record. The proposer therefore times each entry, and derives the limits for the next one.

const (
	minEntryItems, maxEntryItems = 256, 4096
	// Above fullBatchItems, which fits one full batch, the limit at most doubles with each entry.
	fullBatchItems = 1280
	// An entry should be applied within applyTarget, or on a slow disk within applyWrites log writes.
	applyTarget = 20 * time.Millisecond
	applyWrites = 4
	// At throttleSaturation, the non-renewal items per entry fall to minNormalItems; see normalLimit.
	throttleSaturation, minNormalItems = 0.5, 32
)

// entryCost describes the latest applied entry.
type entryCost struct {
	items        int
	apply, write time.Duration
}

// itemLimit returns how many items the next entry may have. After a small entry, the fixed overhead makes
// items look more expensive than they are. At worst, that splits the start of a burst into more entries.
func (c entryCost) itemLimit() int {
	return min(c.capacity(), max(fullBatchItems, 2*c.items))
}

// capacity returns how many items of this cost an entry can have.
func (c entryCost) capacity() int {
	budget := max(applyTarget, applyWrites*c.write)
	fit := int64(c.items) * int64(budget) / int64(max(c.apply, 1))
	return int(max(minEntryItems, min(fit, maxEntryItems)))
}

// normalLimit returns how many items of priorityNormal the next entry may have. The renewals of a new
// lease arrive seconds later, so acquires must slow down before the cluster is saturated.
func (c entryCost) normalLimit(saturation float64) int {
	// While a slow disk writes an entry, there is time to apply more items.
	least := minNormalItems * int(max(1, c.write/applyTarget))
	headroom := 1 - saturation/throttleSaturation
	return max(least, int(maxEntryItems*headroom))
}

// fill returns the share of its capacity that the entry used.
func (c entryCost) fill() float64 { return float64(c.items) / float64(c.capacity()) }

// adaptEntries sets the limit for the next entries, after one with that many items was applied.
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
