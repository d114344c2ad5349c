package client

import (
	"github.com/leasenode/leasenode/lease"
)

// watchCursor is how far the caller of a watch has read. It lets the watch resume at another node without duplicates,
// since all nodes have the same events in the same order.
//
// A stream can start only between log entries, but can fail within one. For example, entry 7 has five events, and a
// stream fails after two of them. The position is still 6. The next stream sends all five, and two are skipped.
type watchCursor struct {
	// position is that of the last update that had one. It is zero before that, and until a listing is complete.
	position lease.Position

	lastIndex  uint64 // the log entry of the last event that the caller has seen
	seenEvents int    // how many events of that entry it has seen

	resumedIndex   uint64 // lastIndex when the current stream began
	duplicatesLeft int    // how many events of that entry are still to be skipped
}

// reset makes the next stream begin with a listing, instead of resuming.
func (c *watchCursor) reset() { *c = watchCursor{} }

// beginStream prepares c for a new stream, and returns req adjusted to resume at c.
func (c *watchCursor) beginStream(req lease.WatchRequest) lease.WatchRequest {
	c.resumedIndex = c.lastIndex
	c.duplicatesLeft = c.seenEvents

	req.After = c.position
	if c.position != (lease.Position{}) {
		req.Sync = false // the caller needs no listing of the current records
	}
	return req
}

// advance moves c past u, and returns the part of u that is new to the caller.
func (c *watchCursor) advance(u lease.WatchUpdate) lease.WatchUpdate {
	u.Events = c.skipDuplicates(u.Events)
	for _, e := range u.Events {
		if e.Index != c.lastIndex {
			c.lastIndex = e.Index
			c.seenEvents = 0
		}
		c.seenEvents++
	}

	// A node that lags can report position 5 when the caller already has events of entry 7. Omit that position, so
	// that the watch does not move backward.
	var noPosition lease.Position
	if u.Position.Index < c.lastIndex {
		u.Position = noPosition
	}
	if u.Position != noPosition {
		c.position = u.Position
	}
	return u
}

func (c *watchCursor) skipDuplicates(events []lease.Event) (fresh []lease.Event) {
	for _, e := range events {
		if e.Index == c.resumedIndex && c.duplicatesLeft > 0 {
			c.duplicatesLeft--
		} else if e.Index >= c.resumedIndex {
			fresh = append(fresh, e)
		}
	}
	return fresh
}
