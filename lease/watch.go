package lease

import (
	"context"
	"fmt"
	"iter"
	"strconv"
	"strings"
	"time"
)

// Watcher streams the changes of a store. It is safe for concurrent use.
//
// A watch is a stream of updates. It can begin with a listing, which is the current records, spread over one or
// more updates. Later updates carry events, each of which is one change to a key, and a [Position] from which
// another watch can resume. A store retains only recent events; the older ones are said to be compacted.
type Watcher interface {
	// Watch yields the changes to the selected keys in log order, without gaps or duplicates. The
	// first update arrives as soon as the watch starts, and has a position unless it starts a
	// listing. While the store is available, an update follows at least every five seconds, even if
	// it only reports the position.
	//
	// The last element carries only an error:
	//
	//   - [*InvalidError]: the request is invalid, or its position is in the future or from another
	//     cluster.
	//   - [*CompactedError]: the next events are no longer retained. With Sync, the watch starts a
	//     new listing instead.
	//   - [*ExhaustedError]: a limit was reached.
	//   - The context's error and cause. It also matches [ErrUnavailable] if no node was serving
	//     the watch.
	//
	// Breaking out of the loop ends the watch. The iterator is single-use.
	Watch(ctx context.Context, req WatchRequest) iter.Seq2[WatchUpdate, error]
}

// WatchRequest is the argument of [Watcher.Watch].
type WatchRequest struct {
	// Key selects a single key. If it is empty, Prefix applies.
	Key string
	// Prefix is UTF-8, matched bytewise: "a" matches "a", "a/" and "ab". Empty matches all keys.
	Prefix string
	// Renewals includes [Renewed] events, which are frequent. Renewals of sessions have no events.
	Renewals bool
	// After resumes the watch after this position. The zero value starts from now.
	After Position
	// Sync starts the watch with a listing of the current records, and lists them again whenever
	// events have been compacted. With After, the initial listing is skipped if the watch can
	// resume.
	Sync bool
	// Selection filters the records of a listing.
	Selection Selection
}

// Position is a point in a cluster's log: everything up to Index has been seen. It is valid for any
// watch on any node of that cluster. The zero value means no position.
type Position struct {
	ClusterID string
	Index     uint64
}

// String formats p as CLUSTER_ID:INDEX.
func (p Position) String() string { return p.ClusterID + ":" + strconv.FormatUint(p.Index, 10) }

// ParsePosition is the inverse of [Position.String]. It returns an [*InvalidError] for malformed
// input.
func ParsePosition(s string) (Position, error) {
	at := strings.LastIndexByte(s, ':')
	if at > 0 {
		if index, err := strconv.ParseUint(s[at+1:], 10, 64); err == nil {
			return Position{ClusterID: s[:at], Index: index}, nil
		}
	}
	return Position{}, &InvalidError{
		Field:   "after",
		Problem: fmt.Sprintf("is %.80q", s),
		Limit:   "a watch position, CLUSTER_ID:INDEX",
	}
}

// WatchUpdate is one message of a watch.
type WatchUpdate struct {
	// Reset marks the start of a listing. Discard all state derived from previous updates.
	Reset bool
	// Records is part of a listing. If a key appears more than once, the last record wins. A record
	// with epoch 0 means that the key was retired during the listing.
	//
	// Renewals of a session have no events, so a watcher does not see them extend LeaseUntil. A listed
	// record with a Session is therefore held until an event ends it, even if its LeaseUntil has
	// passed. Expired leases are listed without a Session.
	Records []Record
	// Synced marks the end of a listing, which then reflects the state at Position and Now.
	Synced bool
	// Events are in log order. The events of one log entry arrive in one update unless there are
	// very many.
	Events []Event
	// Position is where a new watch can resume after this update. It is zero during a listing, and
	// while more events of the same log entry are pending.
	Position Position
	// Now is the cluster clock at Position, or else as of the last record or event. LeaseUntil minus Now
	// is a lease's remaining time at that point, but the update may be arbitrarily old. Use it for
	// display only.
	Now Instant
}

// EventKind is the type of an [Event].
type EventKind uint8

// Event kinds.
const (
	// Acquired means that the key was granted at a new epoch.
	Acquired EventKind = 1
	// Renewed means that the lease was renewed, though not necessarily extended. The record omits
	// attributes.
	Renewed EventKind = 2
	// Released means that the owner released the lease. If its LeaseUntil is after the event's At,
	// the release is delayed: the key stays taken until the lease expires.
	Released EventKind = 3
	// Forgotten means that [Record.ForgottenAtEpoch] was set to the current epoch.
	Forgotten EventKind = 4
	// Expired means that the lease expired on the cluster clock. It does not follow an immediate
	// release.
	Expired EventKind = 5
	// Evicted means that the lease was evicted. If its LeaseUntil is after the event's At, it lasts
	// until then.
	Evicted EventKind = 6
	// Retired means that the record was deleted. A later grant still has a higher epoch.
	Retired EventKind = 7
	// Restored means that the key was restored from a backup. It is free.
	Restored EventKind = 8
)

var eventKinds = [...]string{
	Acquired:  "acquired",
	Renewed:   "renewed",
	Released:  "released",
	Forgotten: "forgotten",
	Expired:   "expired",
	Evicted:   "evicted",
	Retired:   "retired",
	Restored:  "restored",
}

// String returns the name used on the wire and in the CLI.
func (k EventKind) String() string {
	if k < Acquired || k > Restored {
		return fmt.Sprintf("event(%d)", uint8(k))
	}
	return eventKinds[k]
}

// Event is a change to a key.
type Event struct {
	Kind EventKind
	// Record is the key's record after the event. For [Expired] and [Retired], it is the record
	// from before the event.
	Record Record
	// By names the operator of an evict or retire, if known.
	By string
	// Index is the log index of the event. An expiry belongs to the first entry whose clock has
	// passed it. Expiries precede the entry's own events, ordered by LeaseUntil and key.
	Index uint64
	// At is the cluster clock of that entry. For [Expired], it is at or after LeaseUntil.
	At Instant
	// Wall is the wall clock of the leader that proposed the entry, for display only. It is zero if
	// unknown.
	Wall time.Time
}

// CompactedError reports that a watch cannot resume, because events after its position are no
// longer retained. List the keys and watch from there ([WatchRequest.Sync] does both), or try
// another node, which may retain more.
type CompactedError struct {
	// After is the requested position.
	After Position
	// Oldest is the oldest position from which the node can resume.
	Oldest Position
}

func (e *CompactedError) Error() string {
	return fmt.Sprintf("events after position %s have been compacted (oldest position: %s): "+
		"list the keys and watch from there",
		e.After, e.Oldest)
}

// Code returns [CodeCompacted].
func (e *CompactedError) Code() Code { return CodeCompacted }
