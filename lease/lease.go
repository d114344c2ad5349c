package lease

import (
	"fmt"
	"time"
)

// Instant is a point on the cluster clock, in nanoseconds. Values received over the wire are
// rounded down to milliseconds. The cluster clock starts near the wall clock of the first leader,
// then runs independently, and is paused while there is no leader. It is not a time of day.
//
// Instants from the same cluster can be compared and subtracted: the real time between them is at
// least their difference. Never compare them with [time.Now], another clock or another cluster. To
// compute a local deadline, use [Result.Remaining].
type Instant int64

// Add returns t+d.
func (t Instant) Add(d time.Duration) Instant { return t + Instant(d) }

// Sub returns the duration t-u.
func (t Instant) Sub(u Instant) time.Duration { return time.Duration(t - u) }

// Millis returns t in milliseconds, rounded down: the form it has on the wire.
func (t Instant) Millis() int64 { return int64(t) / int64(time.Millisecond) }

// Record is the stored state of a key. For a key that was never granted or was retired, only Key is
// set.
//
// It deliberately omits the request ID of the current grant, because anyone who knows that ID can
// claim the grant.
type Record struct {
	Key   string
	Owner string
	// Epoch is the fencing token of the latest grant, or 0 if the key has no record. Each new grant
	// of an existing record increments it by 1, and no epoch of a key is granted twice.
	Epoch uint64
	// LeaseUntil is when the lease expires on the cluster clock. It is meaningful only relative to
	// another [Instant] of the same cluster. Owners must derive their deadline from
	// [Result.Remaining] instead.
	LeaseUntil Instant
	// Session is the session to which the latest lease is attached, or 0. Renewals of the session
	// extend LeaseUntil without an event or a history entry for the key.
	Session SessionID
	// ForgottenAtEpoch is the forgotten floor: application state written at or below this epoch
	// counts as erased. It never decreases and never exceeds Epoch. See [Store.Forget].
	ForgottenAtEpoch uint64
	// Evicted reports that the latest lease was evicted and cannot be renewed. With [EvictAtEnd],
	// it still lasts until LeaseUntil, which preserves mutual exclusion.
	Evicted bool
	// Attributes is metadata about the owner, such as its address or version. It is fixed for the
	// epoch, so renewal results and [Renewed] events omit it. Do not modify the map.
	Attributes map[string]string
}

// PermanentAttribute is the name of an attribute that makes a record permanent, if its value is not
// empty. Like all attributes, it outlasts the lease, until the next grant replaces it.
const PermanentAttribute = "leasenode.permanent"

// Permanent reports whether only [RetireWithFloor] retires the record, because it has a forgotten
// floor or [PermanentAttribute].
func (r Record) Permanent() bool {
	return r.ForgottenAtEpoch > 0 || r.Attributes[PermanentAttribute] != ""
}

// ExpiredAt reports whether the key is free at now: either now is at or after LeaseUntil, or the
// key was never granted.
func (r Record) ExpiredAt(now Instant) bool { return r.Epoch == 0 || now >= r.LeaseUntil }

// RemainingAt returns the time from now until the lease expires, or 0 if it has expired.
func (r Record) RemainingAt(now Instant) time.Duration {
	if r.ExpiredAt(now) {
		return 0
	}
	return r.LeaseUntil.Sub(now)
}

// Op is a kind of mutation.
type Op uint8

// Operations. Their values are part of the log format and never change.
const (
	OpAcquire Op = 1
	OpRenew   Op = 2
	OpRelease Op = 3
	OpForget  Op = 4
	// OpEvict revokes a lease.
	OpEvict Op = 5
	// OpRetire deletes the record of an unused key.
	OpRetire Op = 6
	// OpRestore restores a key from a backup. It appears only in histories.
	OpRestore Op = 7
)

// Operations that appear only in the cluster's log.
const (
	opOpenSession  Op = 8
	opRenewSession Op = 9
	opDetach       Op = 10
)

// String returns the name used in histories, the CLI and metrics.
func (op Op) String() string {
	switch op {
	case OpAcquire:
		return "acquire"
	case OpRenew:
		return "renew"
	case OpRelease:
		return "release"
	case OpForget:
		return "forget"
	case OpEvict:
		return "evict"
	case OpRetire:
		return "retire"
	case OpRestore:
		return "restore"
	case opOpenSession:
		return "open_session"
	case opRenewSession:
		return "renew_session"
	case opDetach:
		return "detach"
	default:
		return fmt.Sprintf("op(%d)", uint8(op))
	}
}

// Mode is a variant of [OpEvict] or [OpRetire].
type Mode uint8

// Modes. Their values are part of the log format and never change. The leader uses 3 for automatic cleanup.
const (
	// EvictAtEnd rejects further renewals and lets the lease expire, which preserves mutual
	// exclusion.
	EvictAtEnd Mode = 1
	// EvictNow ends the lease immediately. The owner finds out on its next request; until then,
	// only the fencing token protects the resource.
	EvictNow Mode = 2
	// RetireFree retires a free key, unless it is [Record.Permanent].
	RetireFree Mode = 4
	// RetireWithFloor retires a free key even if it is permanent, and discards its forgotten floor.
	RetireWithFloor Mode = 5
)

// Result is the result of a successful mutation or read.
type Result struct {
	// Record is the key's record after the operation.
	Record Record
	// Now is the cluster clock at the time of the operation. It is comparable with
	// Record.LeaseUntil.
	Now Instant
	// Remaining is the time from Now until the lease expires, or 0 if the key is free. It never
	// exceeds the requested TTL.
	//
	// A holder must count it on its own monotonic clock from before it sent the request; counting
	// from the response would overrun the lease. On the wire it is rounded to milliseconds: down
	// for mutations, and up for reads. A read never entitles the caller to act as the owner.
	Remaining time.Duration
	// SentAt is the reading of the request's Clock just before the successful attempt was sent.
	// Count Remaining from it. It is 0 if the request has no Clock or the store does not report it;
	// in that case, count from before the call.
	SentAt time.Duration
	// Changed is false if the mutation had already been applied, as with a retried acquire that
	// returns its original grant, or a second release.
	Changed bool
}

// HistoryEntry is one successful mutation in a key's history.
type HistoryEntry struct {
	// Index is the log index. Entries that share an index are listed in the order in which they
	// were applied.
	Index uint64
	Op    Op
	Key   string
	Owner string
	Epoch uint64
	// Session is the session to which a renewal attached the lease, or 0.
	Session SessionID
	// By names the operator of an evict or retire, if known.
	By string
	// At is the cluster clock at the time of the mutation. It is not comparable with Wall.
	At Instant
	// Wall is the wall clock of the proposing leader. It is for display only and may go backward.
	Wall time.Time
}
