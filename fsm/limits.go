package fsm

import (
	"math"
	"runtime"
	"strconv"

	"github.com/leasenode/leasenode/lease"
)

// Limits are the sizes and counts at which the state machine switches to another code path. All
// must be positive. Except for TrimEntries they affect only cost, so nodes may use different values.
// The simulation draws tiny ones to reach rare paths.
type Limits struct {
	// BufferRecords and BufferBytes are the sizes at which the write buffer is flushed. Higher values save
	// little, and delay the next entry for longer. Buffered changes to the history and to sessions are measured
	// against BufferRecords too: see [writeBuffer.full].
	BufferRecords, BufferBytes int
	// MmapBytes is the initial address space of a state file. Growing it waits for all readers.
	MmapBytes int
	// ResidentBytes is how much of the state file stays mapped between commits, on Linux. Only commits
	// read the mapping, and each further page that they read costs a minor fault.
	ResidentBytes int
	// LoadBytes is the size of the transactions that fill a new state file.
	LoadBytes int
	// HistoryExamined limits the operations that one page of the history of all keys examines.
	// With many renewals, most of them are no longer in the history of their key.
	HistoryExamined int
	// DetachedKeys limits a page of detached keys. It is at most [lease.MaxDetachedKeys].
	DetachedKeys int
	// TrimEntries limits how many old log entries each new one removes from the history of all keys. Without
	// it, lowering [Settings].HistoryOperations would stall the cluster. It must be the same on all nodes.
	TrimEntries int
}

// DefaultLimits returns the limits of a production node.
func DefaultLimits() Limits {
	return Limits{
		BufferRecords:   1024,
		BufferBytes:     8 << 20,
		MmapBytes:       defaultMmapBytes(),
		ResidentBytes:   16 << 20,
		LoadBytes:       1 << 20,
		HistoryExamined: 4096,
		DetachedKeys:    lease.MaxDetachedKeys,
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
