package query

import (
	"errors"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// Watcher reads events. It is not safe for concurrent use and must be closed.
type Watcher interface {
	// NextWithin returns the available events, if any, without blocking. Their total size, counted
	// as 56 bytes per event plus its strings, is at most maxBytes. It returns a [*BudgetError] if
	// the next log entry alone exceeds that, or [ErrTooSlow], [ErrRestored] or [ErrClosed].
	//
	// A log entry can have many events. They are never split to fit maxBytes, but can be for other
	// reasons; see [Batch].More.
	NextWithin(maxBytes int) (Batch, error)
	// Ready signals that events may be available. Wait on it only after NextWithin returned none.
	Ready() <-chan struct{}
	// Check returns [ErrTooSlow], [ErrRestored] or [ErrClosed] if NextWithin would. It reads
	// nothing.
	Check() error
	// Close releases the watcher.
	Close()
}

// ErrClosed is returned to watchers after the event log was closed.
var ErrClosed = errors.New("the event log is closed")

// ErrTooSlow means that events were evicted before the watcher read them.
var ErrTooSlow = errors.New("the watcher is too slow")

// ErrRestored means that this node skipped events, because a snapshot replaced its state.
var ErrRestored = errors.New("the state was restored from a snapshot")

// GoneError means that the events at a watch's start index are no longer retained.
type GoneError struct {
	// Oldest is the lowest index at which a watch can begin.
	Oldest uint64
}

func (e *GoneError) Error() string {
	return fmt.Sprintf("events before index %d are no longer retained", e.Oldest)
}

// BudgetError means that the events of the next log entry exceed the caller's byte limit. Nothing
// was consumed.
type BudgetError struct {
	// Bytes is the size of these events.
	Bytes int
}

func (e *BudgetError) Error() string {
	return fmt.Sprintf("the next entry's events (%d bytes) exceed the remaining budget", e.Bytes)
}

// KeyFilter selects the events of one key, or of all keys with a prefix.
type KeyFilter struct {
	// Key takes precedence over Prefix, unless it is empty.
	Key, Prefix string
	// Renewals includes renewals.
	Renewals bool
}

// Has reports whether s selects the events of key.
func (s KeyFilter) Has(key string) bool {
	if s.Key != "" {
		return key == s.Key
	}
	return strings.HasPrefix(key, s.Prefix)
}

// Head is the last log entry whose events are all known.
type Head struct {
	Index uint64
	Now   lease.Instant
}

// Batch is what a watcher has read in one call.
type Batch struct {
	Events []lease.Event
	// Index is the last log entry fully read, and Now the cluster clock after it. Both are zero if
	// More is set.
	Index uint64
	Now   lease.Instant
	// More is true if the last event's log entry continues in the next batch. That happens when
	// a batch reaches the event log's own size limits, or the entry is still being processed.
	More bool
}
