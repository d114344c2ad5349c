package callstream

import (
	"context"
	"errors"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A client sends many calls over one gRPC [stream]. This file decides what happens to the pending calls when that
// stream fails, or the server rejects its bearer token.

// errorForCalls converts the error that has ended the stream to the error of its pending calls. That error must say
// whether the calls may have been executed:
//
//   - errNoStreams: not executed, because the server supports no streams, or has too many. The client then sends the
//     calls as ordinary unary calls.
//   - An error marked as [wire.Unsent]: not executed, because the server or a reverse proxy has rejected the stream.
//   - Any other error: the outcome is unknown.
func (s *stream) errorForCalls(streamErr error) error {
	if s.hasReplied() {
		return errorAfterReply(streamErr)
	}
	return errorBeforeReply(streamErr)
}

// errorAfterReply always returns an unknown outcome, because the server has executed calls of this stream.
func errorAfterReply(streamErr error) error {
	err := withoutDetails(streamErr)
	if isProxyRejection(err) { // a code such as Unauthenticated would suggest that nothing was executed
		return status.Error(codes.Unavailable, "the call stream ended: "+status.Convert(streamErr).Message())
	}
	return err
}

// errorBeforeReply recognizes the errors which prove that the whole stream was rejected.
func errorBeforeReply(streamErr error) error {
	err := withoutDetails(streamErr)
	leaseErr := wire.FromCall(streamErr, wire.Mutates)
	exhausted, _ := errors.AsType[*lease.ExhaustedError](leaseErr)
	tooManyStreams := exhausted != nil && exhausted.Resource == StreamsResource
	switch {
	case status.Code(streamErr) == codes.Unimplemented, tooManyStreams:
		return errNoStreams
	case isProxyRejection(err):
		return wire.Unsent(err)
	case lease.CodeOf(leaseErr) == lease.CodeUnavailable: // a node gives this reason only before it reads a call
		return wire.Unsent(err)
	default:
		return err
	}
}

// withoutDetails drops the details of a stream's status, which must not be mistaken for the result of a call.
func withoutDetails(streamErr error) error {
	st := status.Convert(streamErr)
	return status.Error(st.Code(), st.Message())
}

// authRetry coordinates the retries after the server has rejected a stream's token. A stream keeps the token with
// which it was opened, so the client may have a newer one that works.
type authRetry struct {
	started atomic.Bool
	done    chan struct{} // closed when the first retry has ended
	err     error         // its result
}

// do retries a call that was rejected for the stream's token. unary sends it separately, with the current token.
//
// All calls of the stream fail together. The first caller retries alone, while the others wait. If the current
// token is rejected too, they all return that error without a retry. A node serves an unauthenticated
// connection slowly, so many retries would time out.
func (r *authRetry) do(ctx context.Context, unary func() error) error {
	alreadyRetrying := r.started.Swap(true)
	if !alreadyRetrying {
		defer close(r.done)
		r.err = unary()
		return r.err
	}

	select {
	case <-r.done:
	case <-ctx.Done():
		return wire.Unsent(status.FromContextError(ctx.Err()).Err())
	}

	if status.Code(r.err) == codes.Unauthenticated {
		return r.err
	}
	return unary()
}
