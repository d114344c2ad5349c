package lease

import (
	"errors"
	"fmt"
	"time"
)

// Code is the stable identifier of a kind of error. It appears as the reason on the wire, in JSON
// output and in metrics. See [CodeOf].
type Code string

// Error codes. [CodeFenced] and [CodeRolledBack] originate in the client and never appear on the
// wire.
const (
	CodeHeld            Code = "LEASE_HELD"
	CodeLost            Code = "LEASE_LOST"
	CodeSessionLost     Code = "SESSION_LOST"
	CodeFenced          Code = "FENCED"
	CodeUnavailable     Code = "UNAVAILABLE"
	CodeOutcomeUnknown  Code = "OUTCOME_UNKNOWN"
	CodeInvalid         Code = "INVALID"
	CodeExhausted       Code = "EXHAUSTED"
	CodeNotWaiting      Code = "NOT_WAITING"
	CodeCompacted       Code = "COMPACTED"
	CodeWatchTooSlow    Code = "WATCH_TOO_SLOW"
	CodeMemberRejected  Code = "MEMBER_CHANGE_REJECTED"
	CodeForbidden       Code = "FORBIDDEN"
	CodeKeyInUse        Code = "KEY_IN_USE"
	CodeNotSupported    Code = "NOT_SUPPORTED"
	CodeRestoring       Code = "RESTORING"
	CodeRestoreRejected Code = "RESTORE_REJECTED"
	CodeWrongCluster    Code = "WRONG_CLUSTER"
	CodeRolledBack      Code = "ROLLED_BACK"
	CodeInitRejected    Code = "INIT_REJECTED"

	CodeUnauthenticated Code = "UNAUTHENTICATED"
)

// ErrUnavailable means that the operation was definitely not applied, for example because there is
// no leader. It is always safe to retry.
var ErrUnavailable error = &sentinelError{CodeUnavailable, "unavailable: not applied, safe to retry"}

// ErrOutcomeUnknown means that the operation was sent but no response arrived, so it may or may not
// have been applied. Retry a renew, release or forget unchanged, retry an acquire with the same
// request ID, or read the key.
var ErrOutcomeUnknown error = &sentinelError{
	CodeOutcomeUnknown,
	"outcome unknown: the request may have been applied; retry it unchanged",
}

// ErrUnauthenticated means that the node could not authenticate the client. Nothing was changed.
var ErrUnauthenticated error = &sentinelError{
	CodeUnauthenticated,
	"unauthenticated: the client presented no certificate or token that the node's policy accepts",
}

type sentinelError struct {
	code Code
	text string
}

func (e *sentinelError) Error() string { return e.text }
func (e *sentinelError) Code() Code    { return e.code }

// HeldError rejects an acquire because the key has an unexpired lease, possibly the caller's own.
type HeldError struct {
	// Record is the current lease.
	Record Record
	// Remaining is the time until it expires, unless it is renewed.
	Remaining time.Duration
	// QueuePosition is the caller's position in the key's wait queue: 1 if it is next, 0 if it is
	// not waiting.
	QueuePosition int
}

func (e *HeldError) Error() string {
	return fmt.Sprintf("%q is held by %q at epoch %d for another %v: wait, or retry after that",
		e.Record.Key, e.Record.Owner, e.Record.Epoch, e.Remaining.Round(time.Millisecond))
}

// Code returns [CodeHeld].
func (e *HeldError) Code() Code { return CodeHeld }

// LostError rejects a renew, release or forget because the lease has ended or belongs to another
// owner. It also rejects an acquire whose request ID belongs to a grant that has ended.
type LostError struct {
	// Record is the key's current record. Its epoch is 0 if the key was never granted or was
	// retired.
	Record Record
	// Remaining is the time until the current lease expires, or 0 if the key is free.
	Remaining time.Duration
}

func (e *LostError) Error() string {
	r := e.Record
	switch {
	case r.Epoch == 0:
		return fmt.Sprintf("%q was never granted in this cluster, or was retired: check its spelling", r.Key)
	case r.Evicted && e.Remaining > 0:
		return fmt.Sprintf("the lease of %q, epoch %d of %q, was evicted and expires within %v: "+
			"stop, then release it or let it expire",
			r.Key, r.Epoch, r.Owner, e.Remaining.Round(time.Millisecond))
	case e.Remaining == 0:
		return fmt.Sprintf("%q is not held; its latest lease, epoch %d of %q, has ended: stop using the key",
			r.Key, r.Epoch, r.Owner)
	default:
		return fmt.Sprintf("%q is held by %q at epoch %d, not by the given owner at the given epoch: "+
			"stop using the key",
			r.Key, r.Owner, r.Epoch)
	}
}

// Code returns [CodeLost].
func (e *LostError) Code() Code { return CodeLost }

// FenceReason describes the state of a lease that its holder may no longer use. [FenceCause] says how it got
// there.
type FenceReason string

// Fence reasons. All but [ReasonExpiredLocally] are permanent.
const (
	// ReasonExpiredLocally means that the holder's clock has reached the deadline. The lease may
	// still be valid at the store, in which case a successful renewal resumes it.
	ReasonExpiredLocally FenceReason = "lease_expired_locally"
	// ReasonLost means that the store has ended the lease, or was rolled back.
	ReasonLost FenceReason = "lease_lost"
	// ReasonReleased means that the application released the lease. The result of the release call
	// shows whether the store has applied it.
	ReasonReleased FenceReason = "lease_released"
	// ReasonClosed means that the holder was closed without releasing the lease, which remains at
	// the store until it expires.
	ReasonClosed FenceReason = "holder_closed"
)

// FenceCause identifies the event that fenced a lease.
type FenceCause string

// Fence causes.
const (
	// CauseUnreachable means that no response to a renewal was processed in time. The cause may be
	// the store, the network, or a lack of CPU in this process.
	CauseUnreachable FenceCause = "unreachable"
	// CauseRejected means that the store rejected the last renewal without ending the lease, for
	// example because the client lost its permission. See [FencedError.Rejection].
	CauseRejected FenceCause = "rejected"
	// CauseSuperseded means that the key has another epoch at the store. Normally it was granted
	// again, but its record may also have been retired, or lost in a restore or a rollback.
	CauseSuperseded FenceCause = "superseded"
	// CauseExpired means that the deadline passed without a failed renewal, as in a paused process
	// or a suspended machine, or that the lease expired at the store and the key has not been
	// granted since.
	CauseExpired FenceCause = "expired"
	// CauseEvicted means that an operator evicted the lease.
	CauseEvicted FenceCause = "evicted"
	// CauseRolledBack means that the cluster lost acknowledged state; see [RolledBackError].
	CauseRolledBack FenceCause = "rolled_back"
	// CauseReleased means that the application released the lease.
	CauseReleased FenceCause = "released"
	// CauseClosed means that the holder was closed.
	CauseClosed FenceCause = "closed"
)

// FencedError means that the owner must stop, because it does not hold its lease or cannot be sure
// that it does. The holder creates it locally; it never appears on the wire.
type FencedError struct {
	Reason FenceReason
	Cause  FenceCause
	Key    string
	Epoch  uint64
	// Rejection is the error of the last renewal if Cause is [CauseRejected]. It is not wrapped,
	// because it is not the outcome of the call that returns this error.
	Rejection error
}

// Detail returns the reason, the cause and the rejection, if any, for use in messages.
func (e *FencedError) Detail() string {
	if e.Rejection != nil {
		return fmt.Sprintf("%s, %s: %v", e.Reason, e.Cause, e.Rejection)
	}
	return fmt.Sprintf("%s, %s", e.Reason, e.Cause)
}

func (e *FencedError) Error() string {
	next := "acquire it again"
	switch e.Reason {
	case ReasonLost:
		if e.Cause == CauseRolledBack {
			next += " after the cluster is restored from a backup"
		}
	case ReasonReleased:
		return fmt.Sprintf("the lease of %q at epoch %d is no longer held: its holder gave it up (%s, %s)",
			e.Key, e.Epoch, e.Reason, e.Cause)
	case ReasonClosed:
		return fmt.Sprintf("the lease of %q at epoch %d is no longer held: "+
			"its holder was closed (%s, %s) without releasing it",
			e.Key, e.Epoch, e.Reason, e.Cause)
	case ReasonExpiredLocally:
		next = "wait for a renewal, or acquire it again"
		if e.Cause == CauseUnreachable {
			next += "; check the cluster, the network, and whether this process is short of CPU"
		}
	}
	return fmt.Sprintf("fenced from %q at epoch %d (%s): stop, and %s", e.Key, e.Epoch, e.Detail(), next)
}

// Code returns [CodeFenced].
func (e *FencedError) Code() Code { return CodeFenced }

// InvalidError rejects a malformed or out-of-range request. Nothing was changed.
type InvalidError struct {
	Field   string // the field's name on the wire
	Problem string // what is wrong with the value
	Limit   string // the accepted values
}

func (e *InvalidError) Error() string {
	return fmt.Sprintf("%s %s: it must be %s", e.Field, e.Problem, e.Limit)
}

// Code returns [CodeInvalid].
func (e *InvalidError) Code() Code { return CodeInvalid }

// ExhaustedError rejects a request that would exceed a limit or quota. Nothing was changed.
type ExhaustedError struct {
	// Resource names what is limited, in the plural, such as "keys", "epochs" or "requests".
	Resource string
	// Limit is the maximum amount of the resource.
	Limit uint64
	// Key is the requested key. It may be empty.
	Key string
	// Quota names the quota of the access policy that was exceeded; empty for other limits.
	Quota Quota
	// RetryAfter is the minimum time to wait before a retry; add jitter. It is 0 if waiting is not
	// known to help, as with a limit on keys.
	RetryAfter time.Duration
}

func (e *ExhaustedError) Error() string {
	text := "too many " + e.Resource
	if e.Key != "" {
		text += fmt.Sprintf(" for %q", e.Key)
	}
	text += fmt.Sprintf(": the limit is %d", e.Limit)
	if e.Quota != "" {
		text += fmt.Sprintf(" (quota %q)", e.Quota)
	}
	if e.RetryAfter > 0 {
		text += fmt.Sprintf("; retry after %v", e.RetryAfter)
	}
	return text
}

// Code returns [CodeExhausted].
func (e *ExhaustedError) Code() Code { return CodeExhausted }

// NotWaitingError rejects a release to an owner that is not waiting for the key; see
// [ReleaseRequest.To]. The lease is unchanged.
type NotWaitingError struct {
	Key string
	// Owner is the intended recipient.
	Owner string
}

func (e *NotWaitingError) Error() string {
	return fmt.Sprintf("%q was not released: %q is not waiting for it; "+
		"retry when it is, or release without naming an owner",
		e.Key, e.Owner)
}

// Code returns [CodeNotWaiting].
func (e *NotWaitingError) Code() Code { return CodeNotWaiting }

// ForbiddenError rejects a request that the access policy does not allow. Nothing was changed.
type ForbiddenError struct {
	// Identity is the client's authenticated identity.
	Identity string
	// Permission is the missing permission, and Key the key that requires it. If Prefix is set, Key
	// is a key prefix. Both are empty if no rule names the identity.
	Permission string
	Key        string
	Prefix     bool
	// Owner is the owner in the request. It is set if the client has the permission only for other
	// owner names. Like Key, it is abbreviated if it is too long to be valid.
	Owner string
}

func (e *ForbiddenError) Error() string {
	if e.Permission == "" {
		return fmt.Sprintf("%q does not have permission for anything: add a rule to the access policy", e.Identity)
	}
	what := fmt.Sprintf("for %q", e.Key)
	switch {
	case e.Prefix && e.Key == "":
		what = "for all keys"
	case e.Prefix:
		what = fmt.Sprintf("for prefix %q", e.Key)
	case e.Key == "":
		what = "in this cluster"
	}

	if e.Owner != "" {
		return fmt.Sprintf("%q does not have permission %q %s as owner %q, only under another name: "+
			`choose an owner name that its rule in the access policy allows or, for a program that cannot, such as the proxy, `+
			`remove "owner" from that rule`, e.Identity, e.Permission, what, e.Owner)
	}
	return fmt.Sprintf("%q does not have permission %q %s: add a rule to the access policy",
		e.Identity, e.Permission, what)
}

// Code returns [CodeForbidden].
func (e *ForbiddenError) Code() Code { return CodeForbidden }

// CodeOf returns the code of err, found anywhere in its chain, or "" if it has none.
func CodeOf(err error) Code {
	type codedError interface {
		error
		Code() Code
	}
	if coded, ok := errors.AsType[codedError](err); ok {
		return coded.Code()
	}
	return ""
}
