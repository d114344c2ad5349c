package api

import (
	"context"
	"maps"
	"net/http"
	"strconv"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// Gateway connects the HTTP API (package web) to the gRPC services of the API port. Package web translates JSON
// to protobuf, and uses the Gateway as if it were a gRPC client connection. The Gateway calls the handlers
// directly, in process, with the same interceptors and memory budgets as for gRPC. It is safe for concurrent
// use.
//
// The HTTP server must listen on [Port.HTTP]. The methods are called in this order:
//
//	Configure        once, before the HTTP server starts
//	open             for each connection, by the Port
//	AdmitBody        for each request with a body, before the body is read
//	Begin            for each request
//	Invoke or Watch  for the call that the request stands for
type Gateway struct {
	server    *grpc.Server    // for gRPC calls that arrive at the HTTP server
	shared    connCredentials // has the budgets and limiters that HTTP and gRPC connections share
	intercept interceptors
	leases    *leaseServer
	methods   map[string]unaryMethod // by full name
}

var _ grpc.ClientConnInterface = (*Gateway)(nil)

func newGateway(
	server *grpc.Server,
	shared connCredentials,
	intercept interceptors,
	leases *leaseServer,
	cluster *clusterServer,
) *Gateway {
	methods := leases.node.unaryMethods(&leasepb.LeaseService_ServiceDesc, leases)
	maps.Copy(methods, leases.node.unaryMethods(&leasepb.ClusterService_ServiceDesc, cluster))
	return &Gateway{server: server, shared: shared, intercept: intercept, leases: leases, methods: methods}
}

// Begin returns the context for the calls of r, which must be sequential. The caller must call end
// after writing the response. Begin and the calls add to responseHeaders.
func (g *Gateway) Begin(r *http.Request, responseHeaders http.Header) (ctx context.Context, end func()) {
	ctx, call := g.beginCall(r, responseHeaders)
	return ctx, call.end
}

// beginCall identifies the sender of r, and returns the state of the request, with a context that contains it.
func (g *Gateway) beginCall(r *http.Request, responseHeaders http.Header) (context.Context, *gatewayCall) {
	conn, ok := r.Context().Value(gatewayConnKey{}).(*gatewayConn)
	if !ok {
		panic("api: the HTTP server must use Gateway.Configure and Port.HTTP")
	}

	caller := g.senderOf(conn, r)
	call := &gatewayCall{caller: caller, metadata: metadataOf(r), responseHeaders: responseHeaders}
	g.setResponseHeaders(call, nil)
	conn.account.chargeTo(caller.clientName) // from now on, the connection counts against this client's limits
	return context.WithValue(r.Context(), gatewayCallKey{}, call), call
}

// unroutedMethod is the method label in the metrics for a request that AdmitBody rejects, whose real method is not
// known yet.
const unroutedMethod = ourServices + "v1.HTTP/Unread"

// AdmitBody authenticates r from its headers, before any memory is spent on its body. It may add to responseHeaders.
// The caller then calls reserve() to count the body's bytes against the [CallBudget], and release() to give them all
// back.
func (g *Gateway) AdmitBody(
	r *http.Request,
	responseHeaders http.Header,
) (reserve func(bytes int) error, release func(), err error) {
	ctx, call := g.beginCall(r, responseHeaders) // only for the authentication
	defer call.end()
	n := g.leases.node
	ctx, err = n.authenticate(call.context(ctx))
	if err != nil {
		return nil, nil, rejectUndecoded(ctx, g.intercept.call, unroutedMethod, err)
	}
	memory := n.Calls.NewReservation(ctx, isRenewalPath(r.URL.Path))
	return memory.Add, memory.Release, nil
}

// isRenewalPath reports whether an HTTP request may use the memory that is set aside for keeping and releasing
// leases. It corresponds to [admission.IsRenewal].
func isRenewalPath(path string) bool {
	return strings.HasPrefix(path, "/v1/renew") || strings.HasPrefix(path, "/v1/release") || path == "/v1/open-session"
}

// setResponseHeaders tells the HTTP client the cluster ID and, if the protobuf response in message has one, the
// leader's applied log index. message is nil if there is no response yet.
func (g *Gateway) setResponseHeaders(call *gatewayCall, message any) {
	if id := g.leases.node.Backend().ClusterID(); id != "" {
		call.responseHeaders.Set(wire.ClusterHeader, id)
	}
	if index := wire.AppliedIndex(message); index > 0 {
		call.responseHeaders.Set(wire.IndexHeader, strconv.FormatUint(index, 10))
	}
}

// Invoke implements [grpc.ClientConnInterface]. The context has to come from [Gateway.Begin].
func (g *Gateway) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	call := callOf(ctx)
	m, ok := g.methods[method]
	if !ok {
		return status.Errorf(codes.Unimplemented, "unknown method %s", method)
	}
	defer g.setResponseHeaders(call, response)

	result, err := m.serve(call.context(ctx), copyOf(request), g.intercept.unary)
	if err != nil {
		return err
	}
	return call.copyResult(response.(proto.Message), result)
}

// copyOf supplies a handler with a request that is already decoded. Like a request from the network, it is rejected if
// there is no memory for it.
func copyOf(request any) requestSource {
	return func(e *envelope) error {
		e.fill(request)
		return nil
	}
}

// NewStream implements [grpc.ClientConnInterface]. It always fails; use [Gateway.Watch].
func (g *Gateway) NewStream(
	_ context.Context,
	_ *grpc.StreamDesc,
	method string,
	_ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return nil, status.Errorf(codes.Unimplemented, "%s is not available over HTTP", method)
}
