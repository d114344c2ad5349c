package protocol

import (
	"errors"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// KeepUnknown combines the errors of a retried mutation: earlier is the error of a previous
// attempt, or nil, and latest is the error of the retry.
//
// It returns latest, unless the earlier outcome is unknown and the retry failed for a reason that
// does not resolve it: UNAVAILABLE, EXHAUSTED, FORBIDDEN, UNAUTHENTICATED, WRONG_CLUSTER, or
// INVALID for ttl_ms, whose limit is a cluster setting. The result is then still an
// [lease.ErrOutcomeUnknown], and does not wrap latest.
//
// For example, an acquire times out, and its retry finds no leader. Returning the second error would claim that
// nothing was applied, although the first attempt may have been granted.
func KeepUnknown(earlier, latest error) error {
	switch {
	case lease.CodeOf(earlier) != lease.CodeOutcomeUnknown || !isInconclusive(latest):
		return latest
	case lease.CodeOf(latest) == lease.CodeUnavailable:
		// Do not quote latest, because its message says "not applied".
		return earlier
	}
	// After several retries, quote only the latest rejection.
	if before, ok := errors.AsType[*rejectedRetryError](earlier); ok {
		earlier = before.unknown
	}
	return &rejectedRetryError{unknown: earlier, rejection: latest}
}

// isInconclusive reports whether an earlier attempt may have been applied despite the rejection of
// its retry.
func isInconclusive(rejection error) bool {
	switch lease.CodeOf(rejection) {
	case lease.CodeUnavailable, lease.CodeExhausted, lease.CodeForbidden,
		lease.CodeUnauthenticated, lease.CodeWrongCluster:
		return true
	default:
		// The cluster's limit on TTLs may have been lowered between the attempts. Any other invalid field would
		// have failed the earlier attempt too.
		invalid, ok := errors.AsType[*lease.InvalidError](rejection)
		return ok && invalid.Field == "ttl_ms"
	}
}

// rejectedRetryError is an unknown outcome whose message includes the rejection of the latest
// retry. It does not wrap the rejection, which would imply that nothing was applied.
type rejectedRetryError struct{ unknown, rejection error }

func (e *rejectedRetryError) Error() string {
	return e.unknown.Error() + "; a retry was rejected: " + e.rejection.Error()
}

func (e *rejectedRetryError) Unwrap() error { return e.unknown }

// RetryAfter returns the RetryAfter of the [*lease.ExhaustedError] in err's chain, or 0 if there is none.
// It also finds that of a rejected retry whose outcome stays unknown (see [KeepUnknown]).
func RetryAfter(err error) time.Duration {
	if e, ok := errors.AsType[*rejectedRetryError](err); ok {
		err = e.rejection
	}
	if e, ok := errors.AsType[*lease.ExhaustedError](err); ok {
		return e.RetryAfter
	}
	return 0
}
