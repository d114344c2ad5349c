package api

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/internal/sendbudget"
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
	clients   connCredentials // has the budgets and limiters that HTTP and gRPC connections share
	intercept interceptors
	leases    *leaseServer
	methods   map[string]gatewayMethod // by full name
}

var _ grpc.ClientConnInterface = (*Gateway)(nil)

// gatewayMethod is a unary method of a service.
type gatewayMethod struct {
	service any
	handle  grpc.MethodHandler
}

func newGateway(
	server *grpc.Server,
	clients connCredentials,
	intercept interceptors,
	leases *leaseServer,
	cluster *clusterServer,
) *Gateway {
	g := &Gateway{
		server:    server,
		clients:   clients,
		intercept: intercept,
		leases:    leases,
		methods:   map[string]gatewayMethod{},
	}

	add := func(desc *grpc.ServiceDesc, service any) {
		for _, m := range leases.node.enveloped(desc).Methods {
			g.methods["/"+desc.ServiceName+"/"+m.MethodName] = gatewayMethod{service, m.Handler}
		}
	}

	add(&leasepb.LeaseService_ServiceDesc, leases)
	add(&leasepb.ClusterService_ServiceDesc, cluster)
	return g
}

type gatewayCallKey struct{}

// gatewayCall is the state of one HTTP request.
type gatewayCall struct {
	conn *clientConn
	// headers are passed on as gRPC metadata.
	headers metadata.MD
	// response has the headers of the HTTP response.
	response http.Header
	// unread holds encoded responses, which count against the budgets until the HTTP response is
	// written.
	unread []mem.BufferSlice
}

// Begin returns the context for the calls of r, which must be sequential. The caller must call end
// after writing the response. Begin and the calls add headers to response.
func (g *Gateway) Begin(r *http.Request, response http.Header) (ctx context.Context, end func()) {
	conn, ok := r.Context().Value(gatewayConnKey{}).(*gatewayConn)
	if !ok {
		panic("api: the HTTP server must use Gateway.Configure and Port.HTTP")
	}

	client := &clientConn{
		Conn:      conn.owner.budget,
		responses: conn.responses,
		anonymous: conn.anonymous,
		owner:     conn.owner,
		limiters:  g.clients.limiters,
	}

	call := &gatewayCall{conn: client, headers: metadata.MD{}, response: response}
	g.setResponseHeaders(call, nil)
	if r.TLS != nil {
		client.identity = identityInHandshake(credentials.TLSInfo{State: *r.TLS})
		client.uncertified = len(r.TLS.PeerCertificates) == 0
	}

	client.client = clientName(client.identity, conn.RemoteAddr())
	conn.owner.identify(client.client)
	for _, name := range []string{"authorization", "traceparent", wire.ClusterHeader} {
		if values := r.Header.Values(name); len(values) > 0 {
			call.headers[name] = values
		}
	}
	return context.WithValue(r.Context(), gatewayCallKey{}, call), call.end
}

// unroutedMethod is the method label in the metrics for a request that AdmitBody rejects, whose real method is not
// known yet.
const unroutedMethod = ourServices + "v1.HTTP/Unread"

// AdmitBody authenticates r from its headers, before any memory is spent on its body. It may add headers to response.
// The caller then calls reserve() to count the body's bytes against the [CallBudget], and release() to give them all
// back.
func (g *Gateway) AdmitBody(
	r *http.Request,
	response http.Header,
) (reserve func(bytes int) error, release func(), err error) {
	ctx, end := g.Begin(r, response)
	defer end()
	n := g.leases.node
	ctx, err = n.authenticate(callOf(ctx).context(ctx))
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
// leader's applied log index. Begin passes nil, because there is no response yet.
func (g *Gateway) setResponseHeaders(call *gatewayCall, message any) {
	if id := g.leases.node.Backend().ClusterID(); id != "" {
		call.response.Set(wire.ClusterHeader, id)
	}
	if index := wire.AppliedIndex(message); index > 0 {
		call.response.Set(wire.IndexHeader, strconv.FormatUint(index, 10))
	}
}

// end stops counting the responses of c against the budgets.
func (c *gatewayCall) end() {
	for _, data := range c.unread {
		data.Free()
	}
}

// context adds the metadata that a gRPC handler expects.
func (c *gatewayCall) context(ctx context.Context) context.Context {
	return metadata.NewIncomingContext(ctx, c.headers)
}

// fill hands an already decoded request to a handler. Handlers receive their requests in an [envelope], which gRPC's
// codec normally fills. Like the codec, fill() first reserves memory, and sets e.err if there is none.
func (e *envelope) fill(request any) {
	message := request.(proto.Message)
	bytes := admission.CallBytes(proto.Size(message), admission.BatchSize(request))
	e.err = e.memory.Add(bytes)
	if e.err == nil {
		proto.Merge(e.request.(proto.Message), message)
	}
}

func callOf(ctx context.Context) *gatewayCall {
	call, ok := ctx.Value(gatewayCallKey{}).(*gatewayCall)
	if !ok {
		panic("api: a call without Gateway.Begin")
	}
	return call
}

// Invoke implements [grpc.ClientConnInterface]. The context has to come from [Gateway.Begin].
func (g *Gateway) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	call := callOf(ctx)
	m := g.methods[method]
	if m.handle == nil {
		return status.Errorf(codes.Unimplemented, "unknown method %s", method)
	}
	defer g.setResponseHeaders(call, response)

	decode := func(into any) error {
		into.(*envelope).fill(request)
		return nil
	}

	result, err := m.handle(m.service, call.context(ctx), decode, g.intercept.unary)
	if err != nil {
		return err
	}

	// The interceptors encode pages and large responses, which then count against a budget until their buffers
	// are freed. Package web needs a message, so decode such a response again, and keep its buffers until the
	// request ends.
	data, isEncoded := result.(*sendbudget.Message)
	if !isEncoded {
		proto.Merge(response.(proto.Message), result.(proto.Message))
		return nil
	}

	buffers := data.Buffers()
	call.unread = append(call.unread, buffers)
	return decodeBuffers(buffers, response.(proto.Message))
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

func decodeBuffers(data mem.BufferSlice, into proto.Message) error {
	if err := proto.Unmarshal(data.Materialize(), into); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	return nil
}
