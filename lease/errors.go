package lease

import (
	"errors"
	"fmt"
	"time"
)

// Code is the stable name of a kind of failure: the reason on the wire, in JSON
// output and in metrics.
type Code string

// The codes. [CodeFenced] and [CodeRolledBack] are never on the wire.
const (
	CodeHeld            Code = "LEASE_HELD"
	CodeLost            Code = "LEASE_LOST"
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

// ErrUnavailable says that the operation was certainly not done: there is no
// leader now, or it was never proposed. Trying again is always safe.
var ErrUnavailable error = &plainError{CodeUnavailable, "unavailable: not applied, safe to retry"}

// ErrOutcomeUnknown says that the operation may or may not have been done: it
// was sent or proposed, and no answer came. Renew, release and forget can be
// tried again as they are, acquire with the same request id; or read the key.
var ErrOutcomeUnknown error = &plainError{CodeOutcomeUnknown, "outcome unknown: the request may have been applied; retry it unchanged (an acquire with the same request ID), or read the key"}

// ErrUnauthenticated says that the node does not know who the client is. Nothing was done.
var ErrUnauthenticated error = &plainError{CodeUnauthenticated, "unauthenticated: the client presented no certificate or token that the node's policy accepts"}

type plainError struct {
	code Code
	text string
}

func (e *plainError) Error() string { return e.text }
func (e *plainError) Code() Code    { return e.code }

// HeldError refuses an acquire: the key has an unexpired lease, possibly the
// caller's own.
type HeldError struct {
	// Record is the lease in the way.
	Record Record
	// Remaining is how long it has to go at most, unless it is renewed.
	Remaining time.Duration
	// QueuePosition is the place of the refused attempt in the queue of those who wait for
	// the key: 1 if it is next, 0 if it does not wait.
	QueuePosition int
}

func (e *HeldError) Error() string {
	return fmt.Sprintf("%q is held by %q at epoch %d for another %v: wait, or retry after that", e.Record.Key, e.Record.Owner, e.Record.Epoch, e.Remaining.Round(time.Millisecond))
}

// Code returns [CodeHeld].
func (e *HeldError) Code() Code { return CodeHeld }

// LostError refuses a renew, release or forget for an epoch that is over or is
// someone else's, and an acquire whose request id names a grant that has ended.
type LostError struct {
	// Record is the key's record as it is now; its epoch is 0 if the key was never
	// granted.
	Record Record
	// Remaining is how long the current lease has to go; 0 if the key is free.
	Remaining time.Duration
}

func (e *LostError) Error() string {
	r := e.Record
	switch {
	case r.Epoch == 0:
		return fmt.Sprintf("%q was never granted, or was retired: acquire it first, or check its spelling", r.Key)
	case r.Evicted && e.Remaining > 0:
		return fmt.Sprintf("the lease of %q, epoch %d of %q, was evicted and expires within %v: stop, then release it or let it expire", r.Key, r.Epoch, r.Owner, e.Remaining.Round(time.Millisecond))
	case e.Remaining == 0:
		return fmt.Sprintf("%q is not held; its latest lease, epoch %d of %q, has ended: stop, and acquire again", r.Key, r.Epoch, r.Owner)
	default:
		return fmt.Sprintf("%q is held by %q at epoch %d, not by the given owner at the given epoch: stop, and acquire again if that was you", r.Key, r.Owner, r.Epoch)
	}
}

// Code returns [CodeLost].
func (e *LostError) Code() Code { return CodeLost }

// FenceReason says in which way a holder has ended.
type FenceReason string

// The reasons.
const (
	// ReasonExpiredLocally: the holder's own clock has reached its deadline. The lease
	// may go on at the store, so a renewal that gets through resumes the holder.
	ReasonExpiredLocally FenceReason = "lease_expired_locally"
	// ReasonLost: the store says that the lease is over, or was rolled back. Final.
	ReasonLost FenceReason = "lease_lost"
	// ReasonReleased: the holder was told to give the lease back, and has stopped. Whether
	// the store has it back yet, the release says. Final.
	ReasonReleased FenceReason = "lease_released"
	// ReasonClosed: the holder was closed. The lease was not given back: the store keeps it
	// until its end. Final.
	ReasonClosed FenceReason = "holder_closed"
)

// FenceCause says what brought the end about.
type FenceCause string

// The causes.
const (
	// CauseUnreachable: renewals were tried, and the store did not answer in time.
	CauseUnreachable FenceCause = "unreachable"
	// CauseRejected: the store rejected the last renewal without ending the lease, for example
	// because the client lost its permission. [FencedError.Rejection] has the error.
	CauseRejected FenceCause = "rejected"
	// CauseSuperseded: the store has granted the key again.
	CauseSuperseded FenceCause = "superseded"
	// CauseExpired: time ran out though no renewal is known to have failed, as in a
	// process that was stopped or on a machine that slept; or it ran out at the store,
	// which has not granted the key again yet.
	CauseExpired FenceCause = "expired"
	// CauseEvicted: an operator has taken the lease away.
	CauseEvicted FenceCause = "evicted"
	// CauseRolledBack: the cluster has lost state that it had acknowledged; see [RolledBackError].
	CauseRolledBack FenceCause = "rolled_back"
	// CauseReleased: the holder was told to give the lease back.
	CauseReleased FenceCause = "released"
	// CauseClosed: the holder was closed.
	CauseClosed FenceCause = "closed"
)

// FencedError tells a holder that it must stop: it does not hold its lease, or
// cannot know that it does. It is the holder's own finding and never on the wire.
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
	case ReasonReleased:
		return fmt.Sprintf("the lease of %q at epoch %d is no longer held: it is being released (%s, %s)", e.Key, e.Epoch, e.Reason, e.Cause)
	case ReasonClosed:
		return fmt.Sprintf("the lease of %q at epoch %d is no longer held: its holder was closed (%s, %s) without releasing it", e.Key, e.Epoch, e.Reason, e.Cause)
	case ReasonExpiredLocally:
		next = "wait for a renewal, or acquire it again"
	}
	return fmt.Sprintf("fenced from %q at epoch %d (%s): stop, and %s", e.Key, e.Epoch, e.Detail(), next)
}

// Code returns [CodeFenced].
func (e *FencedError) Code() Code { return CodeFenced }

// InvalidError refuses a request before anything is proposed.
type InvalidError struct {
	Field   string // as on the wire
	Problem string // what is wrong with it
	Limit   string // what it has to be
}

func (e *InvalidError) Error() string {
	return fmt.Sprintf("%s %s: it must be %s", e.Field, e.Problem, e.Limit)
}

// Code returns [CodeInvalid].
func (e *InvalidError) Code() Code { return CodeInvalid }

// ExhaustedError refuses a request that would pass a limit of the store.
type ExhaustedError struct {
	// Resource is what there is no more of: "keys", "epochs", "requests".
	Resource string
	// Limit is how many there can be.
	Limit uint64
	// Key is the key that was asked for; may be empty.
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

// NotWaitingError refuses a release to a named owner who does not wait for the key now.
// Nothing was done: the lease goes on.
type NotWaitingError struct {
	Key string
	// Owner is who was to get the key.
	Owner string
}

func (e *NotWaitingError) Error() string {
	return fmt.Sprintf("%q was not released: %q is not waiting for it; retry when it is, or release without naming an owner", e.Key, e.Owner)
}

// Code returns [CodeNotWaiting].
func (e *NotWaitingError) Code() Code { return CodeNotWaiting }

// ForbiddenError refuses what the policy of the node does not allow the client. Nothing was
// done.
type ForbiddenError struct {
	// Identity is whom the client's certificate names.
	Identity string
	// Permission is the right that is missing, and Key the key for which it is, or, with Prefix,
	// what all the keys begin with.
	Permission string
	Key        string
	Prefix     bool
	// Owner is the owner that the request names, if the client has the right under another
	// owner only.
	Owner string
}

func (e *ForbiddenError) Error() string {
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
		what += fmt.Sprintf(" as owner %q", e.Owner)
	}
	return fmt.Sprintf("%q does not have permission %q %s: add a rule to the access policy", e.Identity, e.Permission, what)
}

// Code returns [CodeForbidden].
func (e *ForbiddenError) Code() Code { return CodeForbidden }

// CodeOf returns the code of err, found anywhere in its chain, or "" if it has none.
func CodeOf(err error) Code {
	var coded interface{ Code() Code }
	if errors.As(err, &coded) {
		return coded.Code()
	}
	return ""
}

// KeepUnknown returns the error of a mutation that was repeated: earlier is the error of a try, or
// nil, and latest that of the repetition. That is latest, unless the outcome of the earlier try is
// unknown and the repetition was turned away for a reason that says nothing about it: UNAVAILABLE,
// EXHAUSTED, FORBIDDEN, UNAUTHENTICATED, WRONG_CLUSTER, or INVALID for ttl_ms, whose limit is a
// setting. Then the outcome stays unknown, and only the text has the rejection.
func KeepUnknown(earlier, latest error) error {
	switch {
	case CodeOf(earlier) != CodeOutcomeUnknown || !isInconclusive(latest):
		return latest
	case CodeOf(latest) == CodeUnavailable: // its text would say "certainly not done"
		return earlier
	}
	if before, ok := errors.AsType[*rejectedRepetitionError](earlier); ok {
		earlier = before.unknown
	}
	return &rejectedRepetitionError{unknown: earlier, rejection: latest}
}

// isInconclusive reports whether the rejection of a repetition leaves open that an earlier try was done.
func isInconclusive(rejection error) bool {
	switch CodeOf(rejection) {
	case CodeUnavailable, CodeExhausted, CodeForbidden, CodeUnauthenticated, CodeWrongCluster:
		return true
	default:
		invalid, ok := errors.AsType[*InvalidError](rejection)
		return ok && invalid.Field == "ttl_ms"
	}
}

// rejectedRepetitionError is an unknown outcome, with the rejection of the latest repetition in its
// text. It does not wrap the rejection, which would say that nothing was done.
type rejectedRepetitionError struct{ unknown, rejection error }

func (e *rejectedRepetitionError) Error() string {
	return e.unknown.Error() + "; a retry was rejected: " + e.rejection.Error()
}

func (e *rejectedRepetitionError) Unwrap() error { return e.unknown }
