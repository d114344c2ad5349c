package retry

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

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

// Possible reports whether a retry after err can succeed.
func Possible(err error) bool { return Unserved(err) || lease.CodeOf(err) == "" }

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

// GiveUp returns the error of an abandoned call. last is the error of the last attempt. unknown is
// the error of any attempt with an unknown outcome; if it is not nil, the result does not match
// [lease.ErrUnavailable]. If ctx has ended, the result also wraps its error and cause.
func GiveUp(ctx context.Context, last, unknown error) error {
	if unknown != nil && !errors.Is(last, lease.ErrOutcomeUnknown) {
		last = fmt.Errorf("%w; then: %v", unknown, last)
	}
	ended := ContextError(ctx)
	if ended == nil {
		return last
	}
	before, ok := errors.AsType[*gaveUpError](last)
	alreadyWrapped := ok && errors.Is(before.ended, ctx.Err()) && errors.Is(before.ended, context.Cause(ctx))
	if alreadyWrapped {
		return last
	}
	return &gaveUpError{last: last, ended: ended}
}

// gaveUpError joins the error of the last attempt with the context's.
type gaveUpError struct{ last, ended error }

func (e *gaveUpError) Error() string   { return e.last.Error() + "; gave up: " + e.ended.Error() }
func (e *gaveUpError) Unwrap() []error { return []error{e.last, e.ended} }

// ContextError returns an error that matches both the cause and the error of ctx, or nil if ctx has
// not ended.
func ContextError(ctx context.Context) error {
	cause := context.Cause(ctx)
	if cause == nil || errors.Is(cause, ctx.Err()) {
		return cause
	}
	return &causeError{cause: cause, is: ctx.Err()}
}

// causeError prints as a context's cause, and also matches the context's error.
type causeError struct{ cause, is error }

func (e *causeError) Error() string   { return e.cause.Error() }
func (e *causeError) Unwrap() []error { return []error{e.cause, e.is} }
