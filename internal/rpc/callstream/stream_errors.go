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

// errorForCalls converts the error that has ended the stream to the error of its pending calls.
//
// It must decide whether those calls may have been executed. There are three results:
//
//   - errNoStreams: not executed, because the server supports no streams, or has too many. The client then sends the
//     calls as ordinary unary calls.
//   - An error marked as [wire.Unsent]: not executed, because the server or a reverse proxy has rejected the stream.
//   - Any other error: the outcome is unknown. That is always the case after the stream's first reply.
func (s *stream) errorForCalls(streamErr error) error {
	replied := s.hasReplied()
	st := status.Convert(streamErr)
	// Drop the details of the stream's status, which must not be mistaken for the result of a call.
	err := status.Error(st.Code(), st.Message())
	if replied {
		// The server has executed calls. A code such as Unauthenticated would suggest that a reverse proxy has rejected
		// the whole stream, and nothing was executed, so replace it.
		if isProxyRejection(err) {
			return status.Error(codes.Unavailable, "the call stream ended: "+st.Message())
		}
		return err
	}

	reason := wire.FromCall(streamErr, wire.Mutates) // the status with its details, as an error of package lease
	exhausted, _ := errors.AsType[*lease.ExhaustedError](reason)
	tooManyStreams := exhausted != nil && exhausted.Resource == StreamsResource
	switch {
	case st.Code() == codes.Unimplemented, tooManyStreams:
		return errNoStreams // no call was executed
	case isProxyRejection(err):
		return wire.Unsent(err)
	case lease.CodeOf(reason) == lease.CodeUnavailable: // a node gives this reason only before it reads a call
		return wire.Unsent(err)
	default:
		return err
	}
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
