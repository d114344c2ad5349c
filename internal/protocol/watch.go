package protocol

import (
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// ParseEventKind is the inverse of [lease.EventKind.String]. It returns false for an unknown name.
func ParseEventKind(word string) (k lease.EventKind, ok bool) {
	for k := lease.Acquired; k <= lease.Restored; k++ {
		if k.String() == word {
			return k, true
		}
	}
	return 0, false
}

// EventKindOf returns the kind of event that a successful op produces.
func EventKindOf(op lease.Op) lease.EventKind {
	switch op {
	case lease.OpAcquire:
		return lease.Acquired
	case lease.OpRenew:
		return lease.Renewed
	case lease.OpRelease:
		return lease.Released
	case lease.OpEvict:
		return lease.Evicted
	case lease.OpRetire:
		return lease.Retired
	case lease.OpRestore:
		return lease.Restored
	default: // OpForget; the operations on sessions have no events
		return lease.Forgotten
	}
}

// WatchTooSlowError ends a watch whose reader fell behind. Resume after Last.
type WatchTooSlowError struct {
	// Last is the position of the last update known to have been read; its Index is 0 if there was
	// none. Updates received after it are still valid.
	Last lease.Position
}

func (e *WatchTooSlowError) Error() string {
	return fmt.Sprintf("watch closed because the client reads too slowly: resume after position %s", e.Last)
}

// Code returns [lease.CodeWatchTooSlow].
func (e *WatchTooSlowError) Code() lease.Code { return lease.CodeWatchTooSlow }
