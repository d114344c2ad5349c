package wire

import (
	"errors"

	"google.golang.org/grpc/status"
)

// Unsent marks err as the error of a request that was never sent to a handler. [FromCall] converts it to
// [lease.ErrUnavailable], even for a mutation.
func Unsent(err error) error { return &unsentError{err: err} }

type unsentError struct{ err error }

func (e *unsentError) Error() string              { return e.err.Error() }
func (e *unsentError) Unwrap() error              { return e.err }
func (e *unsentError) GRPCStatus() *status.Status { return status.Convert(e.err) }

func isUnsent(err error) bool {
	_, unsent := errors.AsType[*unsentError](err)
	return unsent
}
