package wire

import (
	"errors"

	"google.golang.org/grpc/status"
)

// Unsent marks err, the failure of a call, as that of a request that certainly was not sent.
// [FromCall] then returns [lease.ErrUnavailable] for it, also for a mutation.
func Unsent(err error) error { return &unsentError{err: err} }

type unsentError struct{ err error }

func (e *unsentError) Error() string              { return e.err.Error() }
func (e *unsentError) Unwrap() error              { return e.err }
func (e *unsentError) GRPCStatus() *status.Status { return status.Convert(e.err) }

func isUnsent(err error) bool {
	_, unsent := errors.AsType[*unsentError](err)
	return unsent
}
