package raftnet

import "time"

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

// itemLimit returns how many items the next entry may have. A renewal waits for the entries in flight,
// and their size does not predict for how long: a small mutation can rewrite a large record. The overhead of
// a small entry inflates the estimate, which at worst splits the start of a burst into more entries.
func (c entryCost) itemLimit() int {
	return min(c.capacity(), max(fullBatchItems, 2*c.items))
}

// capacity returns how many items of this cost an entry can have.
func (c entryCost) capacity() int {
	fit := int64(c.items) * int64(max(applyTarget, applyWrites*c.write)) / int64(max(c.apply, 1))
	return int(max(minEntryItems, min(fit, maxEntryItems)))
}

// normalLimit returns how many items of priorityNormal the next entry may have. The renewals of a new
// lease arrive seconds later, so acquires must slow down before the cluster is saturated.
// A slow disk leaves time for more.
func (c entryCost) normalLimit(saturation float64) int {
	least := minNormalItems * int(max(1, c.write/applyTarget))
	return max(least, int(maxEntryItems*(1-saturation/throttleSaturation)))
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
