package fsm

import (
	"math"
	"runtime"
	"strconv"

	"github.com/leasenode/leasenode/internal/protocol"
)

// Limits are the sizes and counts at which the state machine switches to another code path. All
// must be positive. Except for TrimEntries they affect only cost, so nodes may use different values.
// The simulation draws tiny ones to reach rare paths.
type Limits struct {
	// BufferRecords and BufferBytes are the sizes at which the write buffer is flushed. Higher values save
	// little, and delay the next entry for longer. Buffered changes to the history and to sessions are measured
	// against BufferRecords too: see [writeBuffer.full].
	BufferRecords, BufferBytes int
	// DelayedBytes limits the memory of the changed records and sessions that a flush leaves for later ones. A lower
	// value makes a large state write more pages for each change: see [delayedRows].
	DelayedBytes int

	// MmapBytes is the initial size of the memory mapping of the state file, a bbolt database. If the file outgrows
	// the mapping, bbolt must wait for all readers before it can enlarge it.
	MmapBytes int
	// ResidentBytes limits the RAM that the mapping occupies between commits, on Linux. A lower value saves memory,
	// but a commit takes a minor page fault for each page that it has to map again.
	ResidentBytes int
	// LoadBytes is how much each transaction writes when a snapshot is restored into a new state file.
	LoadBytes int

	// HistoryExamined limits how many operations are read for one page of the history of all keys. The page size
	// alone would not limit that work: an operation is skipped if its key's own history has since dropped it, which is
	// common with many renewals.
	HistoryExamined int
	// DetachedKeys limits one page of the list of keys that have left a session. It is at most
	// [protocol.MaxDetachedKeys].
	DetachedKeys int
	// TrimEntries limits how many old log entries are removed from the history of all keys each time a new entry is
	// applied. Otherwise, lowering [Settings].HistoryOperations would remove the whole excess at once, and stall the
	// cluster. It must be the same on all nodes.
	TrimEntries int
}

// DefaultLimits returns the limits of a production node.
func DefaultLimits() Limits {
	return Limits{
		BufferRecords:   1024,
		BufferBytes:     8 << 20,
		DelayedBytes:    32 << 20,
		MmapBytes:       defaultMmapBytes(),
		ResidentBytes:   16 << 20,
		LoadBytes:       1 << 20,
		HistoryExamined: 4096,
		DetachedKeys:    protocol.MaxDetachedKeys,
		TrimEntries:     1000,
	}
}

// defaultMmapBytes returns 10 GiB, as in etcd, where address space is free. 32-bit systems have none
// to spare, and on Windows bbolt extends the file to the mapped size.
func defaultMmapBytes() int {
	if strconv.IntSize < 64 || runtime.GOOS == "windows" {
		return 16 << 20
	}
	return min(10<<30, math.MaxInt) // without min, the constant would not compile on 32-bit systems
}
