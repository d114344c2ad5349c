package check

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// baseEpochs has 0 and each epoch at which any key was retired (deleted), sorted. A key without a record starts one
// above a base, so that no epoch repeats. With the bases 0, 3 and 8, it can start at 1, 4 or 9.
type baseEpochs []uint64

func basesOf(run history.Run) baseEpochs {
	bases := map[uint64]bool{0: true}
	for _, op := range run.Ops {
		if op.Kind.Op() == lease.OpRetire && isAckedChange(op) {
			bases[op.Record.Epoch] = true
		}
	}
	for _, e := range run.Stored {
		if e.Op == lease.OpRetire {
			bases[e.Epoch] = true
		}
	}
	for _, w := range run.Watched {
		if w.Event == lease.Retired.String() {
			bases[w.Epoch] = true
		}
	}
	return slices.Sorted(maps.Keys(bases))
}

// allowsStartAt reports whether a key without a record can start at epoch.
func (b baseEpochs) allowsStartAt(epoch uint64) bool { return slices.Contains(b, epoch-1) }

// highestStartUpTo returns the highest epoch, from 1 to limit, at which a key without a record can start.
func (b baseEpochs) highestStartUpTo(limit uint64) uint64 {
	start := uint64(1)
	for _, base := range b {
		if base < limit {
			start = base + 1
		}
	}
	return start
}
