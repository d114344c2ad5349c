package lease

import "time"

// Request limits. Values outside them are rejected with an [*InvalidError], never clamped. Every
// node validates a mutation when it applies the log, and all must reach the same result. So a limit on
// mutations can change only together with the version of the log entry format.
const (
	MaxKeyBytes       = 512
	MaxOwnerBytes     = 256
	MaxRequestIDBytes = 64

	MinTTL = 100 * time.Millisecond
	MaxTTL = 24 * time.Hour

	// MaxAttributes limits the number of attributes, and MaxAttributeBytes the total length of
	// their names and values.
	MaxAttributes     = 32
	MaxAttributeBytes = 4096

	// MaxBatchRenew is the maximum size of a [Store.BatchRenew].
	MaxBatchRenew = 1000
	// MaxBatchRelease is the maximum size of a [Store.BatchRelease].
	MaxBatchRelease = 1000
	// MaxBatchRetire is the maximum number of keys in a [RetireRequest].
	MaxBatchRetire = 1000

	// MaxPageSize and DefaultPageSize are the maximum and default number of items in a page.
	MaxPageSize     = 1000
	DefaultPageSize = 100
)

// MaxEpoch is the largest epoch. Epochs do not wrap: once a key reaches it, acquires fail with an
// [*ExhaustedError].
const MaxEpoch = 1<<63 - 1
