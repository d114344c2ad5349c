package retry

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// Unserved reports whether a try that ended with err was not served: no node answered, or one
// that cannot serve.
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

// LateError is Err with the latest failed try in its text.
type LateError struct{ Err, Latest error }

func (e *LateError) Error() string {
	return e.Err.Error() + "; last failed attempt: " + e.Latest.Error()
}
func (e *LateError) Unwrap() error { return e.Err }

// GiveUp returns the error of a call that ends without an answer. last is the error of the last
// try. unknown is that of a try with an unknown outcome, or nil: if it is set, the error is not
// [lease.ErrUnavailable]. If ctx has ended, the error includes its error and its cause.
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

// givenUpError is the error of the last try of a call, and why there was no other.
type givenUpError struct{ last, ended error }

func (e *givenUpError) Error() string   { return e.last.Error() + "; gave up: " + e.ended.Error() }
func (e *givenUpError) Unwrap() []error { return []error{e.last, e.ended} }

// EndOf returns the cause of ctx's end, which also is ctx's own error. It returns nil if ctx has
// not ended.
func EndOf(ctx context.Context) error {
	switch cause := context.Cause(ctx); {
	case cause == nil || errors.Is(cause, ctx.Err()):
		return cause
	default:
		return &endError{cause: cause, is: ctx.Err()}
	}
}

// endError is the cause of a context's end, and is the context's error, too.
type endError struct{ cause, is error }

func (e *endError) Error() string   { return e.cause.Error() }
func (e *endError) Unwrap() []error { return []error{e.cause, e.is} }
