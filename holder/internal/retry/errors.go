package retry

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// A call to the cluster consists of one or more attempts. This file classifies their errors, and builds the
// error of a call that stops retrying.
//
// Two errors must never be confused. [lease.ErrUnavailable] guarantees that the request was not applied,
// whereas [lease.ErrOutcomeUnknown] says that it may have been.

// ErrClientClosed is the error of a client's calls after its Close. No retry can succeed.
var ErrClientClosed = fmt.Errorf("the client is closed: %w", lease.ErrUnavailable)

// Unserved reports whether err means that no node responded, or that the node could not serve the
// request.
func Unserved(err error) bool {
	switch lease.CodeOf(err) {
	case lease.CodeUnavailable, lease.CodeOutcomeUnknown, lease.CodeWrongCluster, lease.CodeRolledBack:
		return true
	default:
		return false
	}
}

// Possible reports whether a retry after err can succeed. An error without a code is not a decision of the
// cluster, so it counts as transient.
func Possible(err error) bool {
	return !errors.Is(err, ErrClientClosed) && (Unserved(err) || lease.CodeOf(err) == "")
}

// AttemptError is the error of an attempt at a node.
type AttemptError struct {
	Addr string
	Err  error
}

func (e *AttemptError) Error() string { return e.Err.Error() }
func (e *AttemptError) Unwrap() error { return e.Err }

// LastAttemptError wraps Err and appends the last failed attempt to its message.
type LastAttemptError struct{ Err, Latest error }

func (e *LastAttemptError) Error() string {
	return e.Err.Error() + "; last failed attempt: " + e.Latest.Error()
}
func (e *LastAttemptError) Unwrap() error { return e.Err }

// GiveUp returns the error of a call that stops retrying. lastErr is the error of its last attempt. If ctx has
// ended, the result also wraps its error and cause.
//
// unknownErr is the error of an attempt that may have been applied, or nil if there was none. If it is set, the
// outcome of the whole call is unknown, so the result does not match [lease.ErrUnavailable].
func GiveUp(ctx context.Context, lastErr, unknownErr error) error {
	if unknownErr != nil && !errors.Is(lastErr, lease.ErrOutcomeUnknown) {
		// %v, so that lastErr no longer matches.
		lastErr = fmt.Errorf("%w; only a later attempt got: %v", unknownErr, lastErr)
	}
	ctxErr := ContextError(ctx)
	if ctxErr == nil {
		return lastErr
	}

	// Retry loops can be nested. If an inner one has given up for the same reason, do not say so twice.
	earlier, ok := errors.AsType[*gaveUpError](lastErr)
	alreadyWrapped := ok && errors.Is(earlier.ctxErr, ctx.Err()) && errors.Is(earlier.ctxErr, context.Cause(ctx))
	if alreadyWrapped {
		return lastErr
	}
	return &gaveUpError{lastErr: lastErr, ctxErr: ctxErr}
}

// gaveUpError joins the error of the last attempt with the context's.
type gaveUpError struct{ lastErr, ctxErr error }

func (e *gaveUpError) Error() string   { return e.lastErr.Error() + "; gave up: " + e.ctxErr.Error() }
func (e *gaveUpError) Unwrap() []error { return []error{e.lastErr, e.ctxErr} }

// ContextError returns an error that matches both the cause and the error of ctx, or nil if ctx has
// not ended.
func ContextError(ctx context.Context) error {
	cause := context.Cause(ctx)
	if cause == nil || errors.Is(cause, ctx.Err()) {
		return cause
	}
	return &causeError{cause: cause, ctxErr: ctx.Err()}
}

// causeError prints as a context's cause, and also matches the context's error.
type causeError struct{ cause, ctxErr error }

func (e *causeError) Error() string   { return e.cause.Error() }
func (e *causeError) Unwrap() []error { return []error{e.cause, e.ctxErr} }
