package model

import "slices"

// startingEpochs lists the epochs at which a key without a record can start. The checker needs them to guess the epoch
// of an acquire that got no response.
//
// Such a key starts one above the cluster's "base". The base is 0 in a new cluster. When any key is retired, which
// deletes its record, the base rises to that key's last epoch, so that no epoch repeats. So if a run has retired keys
// at the epochs 3 and 8, the possible bases are 0, 3 and 8, and a key can start at 1, 4 or 9.
type startingEpochs struct {
	bases    []uint64 // sorted
	observed []uint64 // the epochs that the key is known to have had, sorted
}

// newStartingEpochs takes the epochs at which any keys were retired, and what the responses show about one key.
func newStartingEpochs(retiredEpochs []uint64, ev *evidence) startingEpochs {
	bases := append([]uint64{0}, retiredEpochs...)
	slices.Sort(bases)
	return startingEpochs{bases: bases, observed: ev.observedEpochs()}
}

func (s startingEpochs) count() int { return len(s.bases) }

func (s startingEpochs) contains(epoch uint64) bool {
	_, found := slices.BinarySearch(s.bases, epoch-1)
	return found
}

// highestForNewKey returns the highest epoch that the key's very first grant can have had.
func (s startingEpochs) highestForNewKey() uint64 {
	const neverRetired = 0
	if epoch, ok := s.nthHighest(0, neverRetired); ok {
		return epoch
	}
	return 1
}

// nthHighest returns the nth highest epoch, counted from 0, at which the key can have started again after it was
// retired at retiredEpoch. It returns false if there are not that many, or if the key was never seen again.
//
// For example, a key that was never retired is first seen at epoch 6. Of the starts 1, 4 and 9, it cannot have had 9.
// So the result is 4 for n = 0, and 1 for n = 1.
func (s startingEpochs) nthHighest(n int, retiredEpoch uint64) (uint64, bool) {
	observedLater := atLeast(s.observed, retiredEpoch+1)
	if len(observedLater) == 0 {
		return 0, false
	}
	nextObserved := observedLater[0]

	// The key's own retirement has raised the base to at least retiredEpoch, and epochs only increase after the start.
	bases := below(atLeast(s.bases, retiredEpoch), nextObserved)
	if n >= len(bases) {
		return 0, false
	}
	return bases[len(bases)-1-n] + 1, true
}

// atLeast returns the elements of sorted that are at least limit.
func atLeast(sorted []uint64, limit uint64) []uint64 {
	i, _ := slices.BinarySearch(sorted, limit)
	return sorted[i:]
}

// below returns the elements of sorted that are less than limit.
func below(sorted []uint64, limit uint64) []uint64 {
	i, _ := slices.BinarySearch(sorted, limit)
	return sorted[:i]
}
