package history

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A watcher follows the changes of all keys. It first receives a listing of the current records, and then an
// event for each change. Its position is an index in the cluster's log. Its entries typically look like this:
//
//	began, reset, listed, listed, event, event, reached, event, reached

// Mark is the type of a [Watched] entry.
type Mark string

// The marks.
const (
	// WatchBegan is each watcher's first entry.
	WatchBegan Mark = "began"
	// WatchReset starts a listing of the state at Index and cluster time At, which replaces all
	// previous state. The records follow as WatchListed entries. A key can appear more than once,
	// with epoch 0 if it was retired during the listing. Events resume after Index.
	WatchReset  Mark = "reset"
	WatchListed Mark = "listed"
	// WatchSaved starts a backup, recorded as a listing. Its watcher starts when the backup is
	// requested, and receives no events.
	WatchSaved Mark = "saved"
	// WatchEvent is an event.
	WatchEvent Mark = "event"
	// WatchReached means that all events up to Index, at cluster time At, were received.
	WatchReached Mark = "reached"
	// WatchRejected means that resuming after Index failed with an unexpected Error.
	WatchRejected Mark = "rejected"
)

// Watched is one entry in a watcher's history.
type Watched struct {
	Watcher string `json:"watcher"`
	// Seq numbers a watcher's entries, starting at 1.
	Seq int `json:"seq"`
	// Node is the serving node, or "" if the client chose.
	Node string `json:"node,omitempty"`
	Mark Mark   `json:"mark"`
	// Renewals is set if the watcher requested renewal events.
	Renewals bool `json:"renewals,omitempty"`

	// Event is the kind of an event, such as "acquired". The fields from Key to Evicted are those of the
	// [lease.Record] in an event or a listing.
	Event      string          `json:"event,omitempty"`
	Key        string          `json:"key,omitempty"`
	Owner      string          `json:"owner,omitempty"`
	Epoch      uint64          `json:"epoch,omitempty"`
	LeaseUntil lease.Instant   `json:"lease_until,omitempty"`
	Session    lease.SessionID `json:"session,omitempty"`
	Floor      uint64          `json:"forgotten_at_epoch,omitempty"`
	Evicted    bool            `json:"evicted,omitempty"`
	Index      uint64          `json:"index,omitempty"`
	At         lease.Instant   `json:"at,omitempty"` // of the cluster clock
	Error      string          `json:"error,omitempty"`

	// When is the harness time of receipt.
	When time.Duration `json:"when"`
}

// WatchedRecord returns an entry with the fields of r.
func WatchedRecord(mark Mark, r lease.Record) Watched {
	return Watched{
		Mark:       mark,
		Key:        r.Key,
		Owner:      r.Owner,
		Epoch:      r.Epoch,
		LeaseUntil: r.LeaseUntil,
		Session:    r.Session,
		Floor:      r.ForgottenAtEpoch,
		Evicted:    r.Evicted,
	}
}
