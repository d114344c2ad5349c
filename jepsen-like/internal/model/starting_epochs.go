package model

import "slices"

// startingEpochs knows at which epochs a key without a record can start. Each is one above a "base". The base is 0 in a
// new cluster, and rises to the last epoch of any key that is retired, so that no epoch repeats.
type startingEpochs struct {
	bases    []uint64 // sorted
	observed []uint64 // the epochs that the key is known to have had, sorted
}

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

// nthHighest returns an epoch at which the key can have started after retiredEpoch, or false if there are too few.
// With the bases 0, 3 and 8, and 6 as the next observed epoch, it returns 4 for n = 0, and 1 for n = 1.
func (s startingEpochs) nthHighest(n int, retiredEpoch uint64) (uint64, bool) {
	observedLater := atLeast(s.observed, retiredEpoch+1)
	if len(observedLater) == 0 {
		return 0, false
	}
	bases := below(atLeast(s.bases, retiredEpoch), observedLater[0])
	if n >= len(bases) {
		return 0, false
	}
	return bases[len(bases)-1-n] + 1, true
}

func atLeast(sorted []uint64, limit uint64) []uint64 {
	i, _ := slices.BinarySearch(sorted, limit)
	return sorted[i:]
}

func below(sorted []uint64, limit uint64) []uint64 {
	i, _ := slices.BinarySearch(sorted, limit)
	return sorted[:i]
}
