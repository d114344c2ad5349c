package api

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// This file ends a long call when its client loses access, because the policy is reloaded or a token expires.
// There are three such calls: an acquire that waits for its key, a watch, and a call stream, which carries many
// short calls.
//
// Each uses [access.Control.While], which checks a requirement now, and returns a context that is canceled when
// the client no longer meets it. A nil authorizer belongs to a node without a policy.

// whileAllowed runs call(), which is an acquire that may wait, and cancels it when client no longer meets the
// requirement n. Otherwise the client could be granted a key long after its permission was revoked.
func (a *authorizer) whileAllowed(
	ctx context.Context,
	client access.Credentials,
	n access.Requirement,
	call func(context.Context) (any, error),
) (any, error) {
	ctx, release, err := a.control.While(ctx, client, n)
	if err != nil {
		a.logRejection(err)
		return nil, err
	}
	defer release()

	response, err := call(ctx)
	cause := context.Cause(ctx)
	revoked := isRevocation(cause)
	// The key may have been granted just before the revocation, and then the client must learn that it has the
	// key. So report the revocation only if the call has definitely failed.
	if revoked && err != nil && lease.CodeOf(wire.FromCall(err, wire.Mutates)) != lease.CodeOutcomeUnknown {
		a.logRejection(cause)
		return nil, cause
	}
	return response, err
}

// isRevocation reports whether cause, the cause of a context from [access.Control.While], is a loss of access.
// Such a cause has a lease error code, which an ordinary cancellation or timeout does not.
func isRevocation(cause error) bool { return lease.CodeOf(cause) != "" }

// watch runs serve() with a stream that is canceled when the client loses permission for r.
func (a *authorizer) watch(
	r lease.WatchRequest,
	stream grpc.ServerStreamingServer[leasepb.WatchResponse],
	serve func(grpc.ServerStreamingServer[leasepb.WatchResponse]) error,
) error {
	if a == nil {
		return serve(stream)
	}
	need := access.Requirement{Permission: access.Read, Key: r.Key}
	if r.Key == "" {
		need.Key = r.Prefix
		need.Prefix = true
	}

	ctx, release, err := a.control.While(stream.Context(), clientOf(stream.Context()), need)
	if err != nil {
		a.logRejection(err)
		return err
	}
	defer release()

	err = serve(&streamWithContext{stream, ctx})
	if cause := context.Cause(ctx); isRevocation(cause) {
		a.logRejection(cause)
		return cause
	}
	return err
}

// staleStreamGrace is how long the connection of a call stream stays open after the stream's token has become invalid.
// Meanwhile, new calls on the stream are rejected, which makes the client open another stream with its current
// token. Closing the connection immediately would also fail the calls in progress.
const staleStreamGrace = 30 * time.Second

// whileAuthenticated closes conn when the credentials of the call stream of ctx become invalid, for example after a
// token rotation, so that the client reconnects with new ones. The caller must call release() when the stream ends.
func (a *authorizer) whileAuthenticated(ctx context.Context, conn *clientConn) (release func(), err error) {
	if a == nil || conn == nil {
		return func() {}, nil
	}
	ctx, done, err := a.control.While(ctx, clientOf(ctx), access.Requirement{})
	if err != nil {
		a.logRejection(err)
		return nil, err
	}

	released := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		closeIfRevoked(ctx, conn, released)
	})

	return func() {
		stop()
		close(released)
		done()
	}, nil
}

// closeIfRevoked closes conn if ctx has ended with a loss of access, unless the stream ends within staleStreamGrace.
func closeIfRevoked(ctx context.Context, conn *clientConn, released <-chan struct{}) {
	if !isRevocation(context.Cause(ctx)) {
		return
	}
	select {
	case <-released:
	case <-time.After(staleStreamGrace):
		_ = conn.Close() // it may already be closed
	}
}

type streamWithContext struct {
	grpc.ServerStreamingServer[leasepb.WatchResponse]
	ctx context.Context
}

func (s *streamWithContext) Context() context.Context { return s.ctx }
