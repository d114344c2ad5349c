package query

import (
	"errors"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// Watcher reads events. It is for one goroutine, which has to close it.
type Watcher interface {
	// NextWithin returns the next events without waiting: none if there are none yet. They
	// have at most maxBytes, counting their texts and 56 bytes for each. Errors:
	// [*BudgetError] if the events of the next log entry have more, [ErrTooSlow],
	// [ErrRestored], [ErrClosed].
	NextWithin(maxBytes int) (Batch, error)
	// Ready has a token when there may be something to read. It is for a watcher whose
	// last NextWithin returned no events.
	Ready() <-chan struct{}
	// Check returns [ErrTooSlow], [ErrRestored] or [ErrClosed] if NextWithin would. It reads
	// nothing.
	Check() error
	// Close releases the watcher.
	Close()
}

// ErrClosed is returned to watchers after the event log was closed.
var ErrClosed = errors.New("the event log is closed")

// ErrTooSlow ends a watch: events that it has not read are no longer kept.
var ErrTooSlow = errors.New("the watcher is too slow")

// ErrRestored ends a watch: a snapshot has replaced the state by a later one, and the events
// between the two are not known on this node.
var ErrRestored = errors.New("the state was restored from a snapshot")

// GoneError refuses a watch that would begin at an index whose events are no longer kept.
type GoneError struct {
	// Oldest is the lowest index at which a watch can begin.
	Oldest uint64
}

func (e *GoneError) Error() string {
	return fmt.Sprintf("events before index %d are no longer kept", e.Oldest)
}

// BudgetError says that the events of the next log entry have more bytes than the caller
// allows. Nothing was read.
type BudgetError struct {
	// Bytes is the size of these events.
	Bytes int
}

func (e *BudgetError) Error() string {
	return fmt.Sprintf("the events of the next entry have %d bytes, more than the budget left", e.Bytes)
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
	// Index is the log entry up to which everything is read, and Now the cluster clock after
	// it. Neither is set if there is More.
	Index uint64
	Now   lease.Instant
	// More says that the last event is followed by others of the same log entry.
	More bool
}
