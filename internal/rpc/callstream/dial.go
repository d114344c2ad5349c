package callstream

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// maxHeaderBytes limits the headers and trailers of a response. gRPC sends the details of an error in a
// trailer, as base64, and those can include a lease with all its attributes.
const maxHeaderBytes = 64 << 10

// streamWindow is the flow-control window of a stream. It is static because gRPC sizes a dynamic one
// with pings, which double the packets of a connection that only renews a session.
const streamWindow = 1 << 20

// DialOptions returns the options that every connection to a leasenode server needs, with or
// without call streams. They:
//
//   - accept responses up to [wire.MaxResponseBytes], and the largest rejections
//   - disable gRPC's retries, because gRPC cannot know what is safe to retry
//   - reject requests over [wire.MaxRequestBytes] before sending
//   - mark the errors of unsent requests with [wire.Unsent], without which a failed mutation has an
//     unknown outcome
//   - implement [ClusterOption] and the caller's side of [RelayPark]
func DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithStatsHandler(deliveryTracker{}),
		grpc.WithChainUnaryInterceptor(markUnsent, exchangeClusterID, sendFlow),
		grpc.WithMaxHeaderListSize(maxHeaderBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(wire.MaxResponseBytes)),
		grpc.WithStaticStreamWindowSize(streamWindow),
		grpc.WithStaticConnWindowSize(wire.MaxResponseBytes),
		grpc.WithDisableRetry(),
		grpc.WithDisableServiceConfig(),
	}
}

// delivery says how far the request of one call got. It is in the call's context.
type delivery struct {
	// started is set once gRPC has handed any part of the request to a connection. From then
	// on the server may have received it.
	started atomic.Bool
}

type deliveryKey struct{}

// markUnsent is a client interceptor that rejects oversized requests and marks the errors of those
// that reached no handler.
func markUnsent(
	ctx context.Context,
	method string,
	req, reply any,
	conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	if m, ok := req.(proto.Message); ok && proto.Size(m) > wire.MaxRequestBytes {
		return wire.ErrRequestTooLarge()
	}
	d := &delivery{}
	err := invoke(context.WithValue(ctx, deliveryKey{}, d), method, req, reply, conn, opts...)
	neverStarted := err != nil && !d.started.Load()
	if neverStarted || isProxyRejection(err) {
		return wire.Unsent(err)
	}
	return err
}

// isProxyRejection reports whether a reverse proxy, or a server without the method, rejected a call because of
// its headers. Such a call has reached no handler. An error with leasenode's own details never counts.
func isProxyRejection(err error) bool {
	if err == nil || wire.IsServerStatus(err) {
		return false
	}
	st := status.Convert(err)
	// If a proxy responds with plain HTTP instead of gRPC, the HTTP status appears only in the text of the
	// error.
	httpStatus := 0
	if _, err := fmt.Sscanf(st.Message(), wire.HTTPStatusPrefix+"%d", &httpStatus); err == nil {
		return rejectsHeaders(httpStatus)
	}
	code := st.Code()
	return code == codes.Unauthenticated || code == codes.PermissionDenied || code == codes.Unimplemented
}

// rejectsHeaders reports whether an HTTP status proves that a request was rejected for its headers.
func rejectsHeaders(httpStatus int) bool {
	switch httpStatus {
	case http.StatusBadRequest, http.StatusRequestTimeout, http.StatusRequestEntityTooLarge:
		// These can be about the body, so the first calls of a stream may have been forwarded.
		return false
	case http.StatusMethodNotAllowed:
		// nginx sends this instead of 502 if its error page is a static file.
		return false
	default:
		// The other client errors, from 401 to 431.
		return httpStatus > http.StatusBadRequest && httpStatus <= http.StatusRequestHeaderFieldsTooLarge
	}
}

// deliveryTracker is a [stats.Handler] that follows how far each call has got.
type deliveryTracker struct{}

func (deliveryTracker) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }

func (deliveryTracker) HandleRPC(ctx context.Context, event stats.RPCStats) {
	switch event.(type) {
	case *stats.OutHeader, *stats.OutPayload:
		if d, ok := ctx.Value(deliveryKey{}).(*delivery); ok {
			d.started.Store(true)
		}
	case *stats.InHeader:
		flow.Park(ctx) // see [RelayPark]
	}
}

func (deliveryTracker) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }

func (deliveryTracker) HandleConn(context.Context, stats.ConnStats) {}
