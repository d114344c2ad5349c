package query

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// View is the record of one key, as of one applied log entry.
type View struct {
	// Record has epoch 0 if the key was never granted.
	Record lease.Record
	// Now is the cluster clock of that state, and Index its log index.
	Now   lease.Instant
	Index uint64
}

// List requests a page of records in bytewise key order. A limit of 0 means unlimited.
type List struct {
	// Prefix selects keys by byte prefix; empty selects all.
	Prefix string
	// After is [ListView.Next] of the previous page; empty for the first.
	After     string
	Selection lease.Selection // all records, or only held leases
	// Limit is the maximum number of records.
	Limit int
	// MaxBytes limits the total size of the texts of the records. The first record is
	// returned even if it is larger.
	MaxBytes int
	// MaxExamined limits the keys that are examined, selected or not, so that a page with
	// few hits does not hold the read transaction for long.
	MaxExamined int
}

// ListView is a page of records in one consistent state.
type ListView struct {
	Records []lease.Record
	Now     lease.Instant
	// Index is the log index of that state.
	Index uint64
	// Next is the last examined key: After of the next page.
	Next string
	// More reports whether keys with the prefix follow Next. It can be true for an empty page.
	More bool
}

// History requests a page of history in log order. A limit of 0 means unlimited.
type History struct {
	// Key is the key, or empty for those with Prefix.
	Key string
	// Prefix selects keys by byte prefix; empty selects all.
	Prefix string
	// After is [HistoryView.Next] of the previous page; zero for the first.
	After OpPosition
	// Limit is the maximum number of entries.
	Limit int
	// MaxBytes limits the total size of the texts of the entries. The first entry is
	// returned even if it is larger.
	MaxBytes int
}

// HistoryView is a page of history in one consistent state.
type HistoryView struct {
	Entries []lease.HistoryEntry
	// Next is the last examined position: After of the next page.
	Next OpPosition
	// More reports whether operations follow Next. It can be true for an empty page.
	More bool
}

// OpPosition identifies an operation: the index of its log entry and its number in that
// entry, from 0.
type OpPosition struct {
	Index   uint64
	Ordinal uint32
}

// Before reports whether p is earlier in the log than q.
func (p OpPosition) Before(q OpPosition) bool {
	return p.Index < q.Index || (p.Index == q.Index && p.Ordinal < q.Ordinal)
}

// Digest is the digest of the whole state after the log entry at Index. Two nodes whose
// sums differ at the same index have different states.
type Digest struct {
	Index uint64
	Sum   [32]byte
}

// Idle requests a page of the keys that nobody has held for some time, in bytewise order. It is used to find
// records that can be deleted ("retired").
type Idle struct {
	Prefix string
	// For is the minimum time between a lease's expiry and Now.
	For time.Duration
	// EstablishedAfter is the time from a key's oldest retained grant to its latest use that makes it established. With
	// zero, all keys are.
	EstablishedAfter time.Duration
	Now              lease.Instant
	// After is [IdleView.Next] of the previous page; empty for the first.
	After string
	// MaxExamined is the maximum number of keys scanned.
	MaxExamined int
}

// IdleKey is a free key, and the time at which its lease ended.
type IdleKey struct {
	Key   string
	Since lease.Instant
	// Established is set if the key's retained history spans at least [Idle.EstablishedAfter].
	Established bool
}

// IdleView is a page of keys.
type IdleView struct {
	Keys []IdleKey
	// Examined is the number of keys scanned, idle or not, and Established how many of those are established.
	Examined, Established int
	// Next is the last examined key, and More whether there are any after it.
	Next string
	More bool
}
