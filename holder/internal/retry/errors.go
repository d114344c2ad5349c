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
	code := lease.CodeOf(err)
	return code == lease.CodeUnavailable || code == lease.CodeOutcomeUnknown || code == lease.CodeWrongCluster || code == lease.CodeRolledBack
}

// AttemptError is the error of a try at a node.
type AttemptError struct {
	Addr string
	Err  error
}

func (e *AttemptError) Error() string { return e.Err.Error() }
func (e *AttemptError) Unwrap() error { return e.Err }

// LastAttemptError wraps Err and appends the last failed attempt to its message.
type LateError struct{ Err, Latest error }

func (e *LateError) Error() string {
	return e.Err.Error() + "; last failed attempt: " + e.Latest.Error()
}
func (e *LateError) Unwrap() error { return e.Err }

// GiveUp returns the error of an abandoned call. last is the error of the last attempt. unknown is
// the error of any attempt with an unknown outcome; if it is not nil, the result does not match
// [lease.ErrUnavailable]. If ctx has ended, the result also wraps its error and cause.
func GiveUp(ctx context.Context, last, unknown error) error {
	if unknown != nil && !errors.Is(last, lease.ErrOutcomeUnknown) {
		last = fmt.Errorf("%w; then: %v", unknown, last)
	}
	ended := EndOf(ctx)
	if ended == nil {
		return last
	}
	if before, ok := errors.AsType[*givenUpError](last); ok && errors.Is(before.ended, ctx.Err()) && errors.Is(before.ended, context.Cause(ctx)) {
		return last
	}
	return &givenUpError{last: last, ended: ended}
}

// gaveUpError joins the error of the last attempt with the context's.
type givenUpError struct{ last, ended error }

func (e *givenUpError) Error() string   { return e.last.Error() + "; gave up: " + e.ended.Error() }
func (e *givenUpError) Unwrap() []error { return []error{e.last, e.ended} }

// ContextError returns an error that matches both the cause and the error of ctx, or nil if ctx has
// not ended.
func EndOf(ctx context.Context) error {
	switch cause := context.Cause(ctx); {
	case cause == nil || errors.Is(cause, ctx.Err()):
		return cause
	default:
		return &endError{cause: cause, is: ctx.Err()}
	}
}

// causeError prints as a context's cause, and also matches the context's error.
type endError struct{ cause, is error }

func (e *endError) Error() string   { return e.cause.Error() }
func (e *endError) Unwrap() []error { return []error{e.cause, e.is} }
