package lease

import (
	"context"
	"time"
)

// Store grants leases. All methods are safe for concurrent use and honor their context. A
// successful mutation is durable on a quorum of nodes.
//
// In addition to the errors that it documents, any method can return the following; use
// [errors.Is], [errors.As] or [CodeOf] to test for them.
//
//   - [*InvalidError]: the request is invalid; nothing was changed.
//   - [*ExhaustedError]: a limit was reached; nothing was changed.
//   - [ErrUnavailable]: the request was definitely not applied.
//   - [ErrOutcomeUnknown]: the mutation may have been applied, for example because the context
//     ended after it was sent. Reads never return it.
//
// Error messages name the operation and key, so callers need not wrap them.
//
// Any release may add methods. To keep compiling, an implementation outside this module must embed a Store, such as
// the client that it wraps or a leasetest.Memory.
type Store interface {
	// Acquire grants a free key at the next epoch, for TTL on the cluster clock. It returns a
	// [*HeldError] if the key has an unexpired lease, even the caller's own.
	//
	// A retry with the owner and request ID of the current grant returns that grant unchanged. If
	// the grant has ended and is still in the key's history, the retry returns a [*LostError].
	// Calls without a request ID are independent of each other.
	//
	// With [AcquireRequest.Wait], the call joins the key's first-come, first-served wait queue, and
	// returns a HeldError only when the wait times out.
	Acquire(ctx context.Context, req AcquireRequest) (Result, error)

	// Renew extends the lease to TTL from now. It never shortens the lease or changes the epoch. It
	// returns a [*LostError] unless the owner and epoch match an unexpired lease. Every successful
	// renewal is recorded in the history, even if it does not extend the lease.
	Renew(ctx context.Context, req RenewRequest) (Result, error)

	// BatchRenew renews up to [MaxBatchRenew] leases and returns one outcome per request, in order.
	// A non-nil error applies to the whole call.
	BatchRenew(ctx context.Context, reqs []RenewRequest) ([]Outcome, error)

	// OpenSession opens a [Session] without leases. After an unknown outcome, open another: an unused
	// session expires after its TTL.
	OpenSession(ctx context.Context, req OpenSessionRequest) (SessionResult, error)

	// RenewSession extends a session and its attached leases to the session's TTL from now, or returns
	// a [*SessionLostError]. Renewals may overlap, and are safe to retry.
	RenewSession(ctx context.Context, req RenewSessionRequest) (SessionResult, error)

	// Release ends the lease immediately and grants the key to the first waiter, if any. Releasing
	// one's own ended lease succeeds and changes nothing. It returns a [*LostError] if the key has
	// a different epoch or owner. See [ReleaseRequest.Keep] for a delayed release.
	//
	// Only the owner should call Release, after it has stopped working. An owner whose lease is
	// released by someone else is not notified, so two processes may act as the owner.
	Release(ctx context.Context, req ReleaseRequest) (Result, error)

	// BatchRelease releases up to [MaxBatchRelease] leases and returns one outcome per request, in
	// order. A non-nil error applies to the whole call. A request that sets To is rejected with an
	// [*InvalidError]. Like Release, it is safe to retry.
	BatchRelease(ctx context.Context, reqs []ReleaseRequest) ([]Outcome, error)

	// Forget raises [Record.ForgottenAtEpoch] to the lease's epoch. It returns a [*LostError]
	// unless the owner and epoch match an unexpired lease.
	Forget(ctx context.Context, req ForgetRequest) (Result, error)

	// Get reads one key. For a key that was never granted, it succeeds with epoch 0.
	Get(ctx context.Context, req GetRequest) (Result, error)

	// List returns a page of records in bytewise key order. Each page is a consistent snapshot, but
	// different pages may reflect different states.
	List(ctx context.Context, req ListRequest) (ListPage, error)

	// History returns a page of successful mutations in log order, for one key, a prefix or all
	// keys. Retention is limited: old renewals are dropped first, then old grants.
	History(ctx context.Context, req HistoryRequest) (HistoryPage, error)
}

// Outcome is the result of one operation in a batch. Exactly one field is set.
type Outcome struct {
	Result Result
	Err    error
}

// AcquireRequest is the argument of [Store.Acquire].
type AcquireRequest struct {
	Key   string
	Owner string
	TTL   time.Duration
	// RequestID, if set, makes the request safe to retry; see [Store.Acquire].
	RequestID string
	// Attributes are stored with the grant; see [Record.Attributes].
	Attributes map[string]string
	// Wait is how long to wait for a held key, from 0 (do not wait) to [MaxWait]. Waiters take
	// precedence over callers that do not wait. The queue position belongs to the request ID and is
	// retained briefly between calls. If the context ends, the caller leaves the queue, and a lease
	// granted at that moment is released. If the wait times out, the error is a [*HeldError] with
	// the queue position.
	//
	// After a wait, [Result.Remaining] is relative to the return of the call. If Clock is set, it
	// is relative to [Result.SentAt] instead, which the store must then report.
	Wait time.Duration
	// Waited is the time already spent waiting in previous calls, up to [MaxWait]. It must be 0 if
	// Wait is. It determines the queue position if the request ID is not queued, as after a leader
	// change. A store that never loses its queue may ignore it.
	Waited time.Duration
	// Clock is the clock on which the caller measures the lease; see [Result.SentAt]. It may be
	// nil.
	Clock Clock
	// OnAttempt, if not nil, is called for each attempt that does not end the call. It receives a
	// [*HeldError] while the caller is queued, and an UNAVAILABLE or OUTCOME_UNKNOWN error if an
	// attempt failed or has had no response for seconds. Calls are sequential, block the request,
	// and never occur after it returns.
	OnAttempt func(error)
}

// RenewRequest is the argument of [Store.Renew].
type RenewRequest struct {
	Key   string
	Owner string
	Epoch uint64
	TTL   time.Duration
	// Session, if set, also attaches the lease to that session, provided that it is unexpired, is the
	// caller's own, and does not have too many unacknowledged detachments. The renewal succeeds either
	// way: check [Record.Session] in the result.
	Session SessionID
	// Clock and OnAttempt work as in [AcquireRequest]. In a batch, each attempt is reported to
	// every request.
	Clock     Clock
	OnAttempt func(error)
}

// ReleaseRequest is the argument of [Store.Release].
type ReleaseRequest struct {
	Key   string
	Owner string
	Epoch uint64
	// To, if set, hands the key to that owner regardless of its queue position. If that owner is
	// not waiting, the release fails with a [*NotWaitingError] and changes nothing. An invalid
	// owner name is an [*InvalidError] for the field "to".
	To string
	// Keep, from 0 to [MaxTTL], delays the release: the key stays taken for that long, or until the
	// lease expires if that is sooner. Meanwhile, a renewal, a forget or a retried acquire returns
	// a [*LostError], another delayed release changes nothing, and a release without Keep frees the
	// key. On the wire, Keep is rounded up to milliseconds. It cannot be combined with To.
	Keep time.Duration
}

// ForgetRequest is the argument of [Store.Forget], which marks all application state written for
// the key so far as erased.
type ForgetRequest struct {
	Key   string
	Owner string
	Epoch uint64
}

// Consistency is the consistency level of a read.
type Consistency uint8

const (
	// Linearizable reads see everything that was acknowledged before they began.
	Linearizable Consistency = iota
	// Stale reads are served from the local state of any node, which may be arbitrarily far behind.
	Stale
)

// GetRequest is the argument of [Store.Get].
type GetRequest struct {
	Key         string
	Consistency Consistency
}

// Selection filters the records in a listing.
type Selection uint8

const (
	// AllRecords selects every key that has a record.
	AllRecords Selection = iota
	// HeldOnly selects keys with an unexpired lease.
	HeldOnly
)

// ListRequest is the argument of [Store.List].
type ListRequest struct {
	// Prefix is UTF-8, matched bytewise: "a" matches "a", "a/" and "ab". Empty matches all keys.
	Prefix      string
	Selection   Selection
	Consistency Consistency
	// PageSize is at most [MaxPageSize]. Zero means [DefaultPageSize].
	PageSize int
	// PageToken is the NextPageToken of the previous page, or empty for the first.
	PageToken string
}

// ListPage is a page of records.
type ListPage struct {
	Results []Result
	// Now is the cluster clock of the whole page.
	Now Instant
	// NextPageToken is empty on the last page.
	NextPageToken string
}

// HistoryRequest is the argument of [Store.History].
type HistoryRequest struct {
	// Key selects a single key. If it is empty, Prefix applies.
	Key string
	// Prefix is UTF-8, matched bytewise. Empty matches all keys.
	Prefix string
	// FromIndex skips entries with a lower index. To resume reading, pass the last index plus 1.
	FromIndex   uint64
	Consistency Consistency
	// PageSize is at most [MaxPageSize]. Zero means [DefaultPageSize].
	PageSize int
	// PageToken is the NextPageToken of the previous page, or empty for the first.
	PageToken string
}

// HistoryPage is a page of history.
type HistoryPage struct {
	Entries []HistoryEntry
	// NextPageToken is empty on the last page.
	NextPageToken string
}
