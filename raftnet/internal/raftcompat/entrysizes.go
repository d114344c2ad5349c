package raftcompat

import "sort"

// entrySizes tracks the size of each log entry, at a cost of 8 bytes per entry, so that the log can
// be limited in bytes. It is not safe for concurrent use.
//
// For example, entries 7, 8 and 9 have 10, 20 and 30 bytes, and the deleted entries before them had 100 in all.
// Then first is 7, before is 100, and sums is [110, 130, 160].
type entrySizes struct {
	// first is the index of the first entry, or 0 if there is none.
	first uint64
	// The sizes are stored as running totals, so that the size of any range is one subtraction. before is
	// the total of the entries that preceded the first one, and sums[i] the total up to entry first+i.
	// Invariant: sums ascends, starting above before.
	before uint64
	sums   []uint64
}

// total returns the size of all entries that were ever counted.
func (s *entrySizes) total() uint64 {
	if len(s.sums) == 0 {
		return s.before
	}
	return s.sums[len(s.sums)-1]
}

// last returns the index of the last entry, or 0 if there is none.
func (s *entrySizes) last() uint64 {
	if len(s.sums) == 0 {
		return 0
	}
	return s.first + uint64(len(s.sums)) - 1
}

// append adds the size of the entry at index. If that is not the next index, the sizes start
// over, as the log does after a snapshot from the leader.
func (s *entrySizes) append(index, size uint64) {
	total := s.total()
	if len(s.sums) == 0 || index != s.last()+1 {
		s.first = index
		s.before = total
		s.sums = s.sums[:0]
	}
	s.sums = append(s.sums, total+size)
}

// remove removes the entries from low to high, which are the first or the last ones.
func (s *entrySizes) remove(low, high uint64) {
	last := s.last()
	if last == 0 || high < s.first || low > last {
		return
	}

	switch {
	case high >= last && low <= s.first: // the whole log
		s.first = 0
		s.before = s.total()
		s.sums = s.sums[:0]
	case high >= last: // the newest entries
		s.sums = s.sums[:low-s.first]
	default: // the oldest entries
		gone := high + 1 - s.first
		s.first = high + 1
		s.before = s.sums[gone-1]
		// Copied rather than resliced, which would keep the memory of the removed ones.
		kept := copy(s.sums, s.sums[gone:])
		s.sums = s.sums[:kept]
	}
}

// through returns the size of all counted entries up to index.
func (s *entrySizes) through(index uint64) uint64 {
	switch {
	case len(s.sums) == 0 || index < s.first:
		return s.before
	case index >= s.last():
		return s.total()
	default:
		return s.sums[index-s.first]
	}
}

// tail returns the number of trailing entries that fit into bytes.
func (s *entrySizes) tail(bytes uint64) uint64 {
	total := s.total()
	if total-s.before <= bytes {
		return uint64(len(s.sums))
	}
	// Find the first entry whose successors fit; the tail starts after it.
	from := sort.Search(len(s.sums), func(i int) bool { return s.sums[i] >= total-bytes })
	return uint64(len(s.sums) - from - 1)
}
