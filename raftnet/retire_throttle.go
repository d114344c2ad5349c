package raftnet

import "github.com/leasenode/leasenode/internal/state/query"

// creditPerFreeKey is how many keys a round may examine for each key that is free.
const creditPerFreeKey = 100

// scanThrottle limits the cost of finding keys to retire. In periodic rounds, the leader scans the keys for those that
// have long been free, and deletes ("retires") their records. A scan examines held keys too, so it is mostly wasted
// while few keys are free.
//
// Each query therefore has to save up for its scan. For example, a scan of 3,000 keys costs 3,000 credits. If one key
// is free, a round earns 100, and only every 30th round scans. With 30 free keys, every round does.
type scanThrottle struct {
	credit map[query.Idle]int
}

func newScanThrottle() scanThrottle { return scanThrottle{credit: map[query.Idle]int{}} }

// earn adds the credit of one round.
func (t *scanThrottle) earn(q query.Idle, freeKeys int) {
	t.credit[q] += creditPerFreeKey * max(1, freeKeys)
}

// spend uses up the credit of q if it covers a scan of keyCount keys, and reports whether it did.
func (t *scanThrottle) spend(q query.Idle, keyCount int) bool {
	if t.credit[q] < keyCount {
		return false
	}
	delete(t.credit, q)
	return true
}

func (t *scanThrottle) reset() { clear(t.credit) }
