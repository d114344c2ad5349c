package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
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
	"github.com/leasenode/leasenode/internal/base/connlimit"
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

// gatewayConn is an HTTP connection. Begin builds a [clientConn] from its fields for each request, because that
// is what the interceptors expect.
type gatewayConn struct {
	net.Conn
	responses *sendbudget.ResponseConn
	owner     *connOwner
	// Both are nil without TLS.
	anonymous *anonymousConn
	tls       *tls.ConnectionState
}

// sendBufferBytes limits the kernel's send buffer. A response counts against a budget until it is written to
// the socket. By default, the kernel accepts several MiB even if the client reads nothing, which would escape
// the budget. gRPC needs no such setting, because its flow control stops the writes.
const sendBufferBytes = 128 << 10

// open returns raw as a connection for the HTTP server that counts against the node's budgets. It
// runs the TLS handshake unless config is nil.
func (g *Gateway) open(raw *peekedConn, config *tls.Config) net.Conn {
	if buffered, ok := raw.Conn.(interface{ SetWriteBuffer(bytes int) error }); ok {
		_ = buffered.SetWriteBuffer(sendBufferBytes) // a closed connection fails again on use
	}
	responses := g.clients.responses.Wrap(raw)
	budget := g.clients.budget.Wrap(responses, clientName("", raw.RemoteAddr()))
	conn := &gatewayConn{Conn: budget, responses: responses, owner: &connOwner{raw: raw, budget: budget}}
	if config == nil {
		return conn
	}

	secured := tls.Server(budget, config)
	if err := g.clients.handshake(raw, secured.Handshake); err != nil {
		abandonHandshake(raw, err)
		return secured // the HTTP server gets the same error, and tells a plaintext client to use HTTPS
	}

	conn.anonymous = newAnonymousConn(secured, connlimit.Of(raw))
	conn.tls = new(secured.ConnectionState())
	conn.Conn = conn.anonymous
	return conn
}

// abandonHandshake discards the input of a connection whose TLS handshake has failed with err.
func abandonHandshake(raw *peekedConn, err error) {
	// raw.first has the bytes that the Port has peeked at: the ClientHello. If the port's CPU limit has
	// rejected the handshake before it began, they are still there, and the HTTP server would compute the
	// handshake after all.
	raw.first = nil
	if _, plaintext := errors.AsType[tls.RecordHeaderError](err); plaintext {
		return
	}

	// Closing a socket with unread input resets the connection. That could hide the TLS alert, which
	// tells the client that its request was not applied. The deadline of the handshake limits this
	// read.
	_, _ = io.CopyN(io.Discard, raw, maxAnonymousBytes)
}

type (
	gatewayConnKey struct{}
	gatewayCallKey struct{}
)

// Configure prepares server, which must have its handler, for [Port.HTTP].
//
// TLS is terminated in open, because an [anonymousConn] must see the decrypted frames. So server sees plaintext
// connections: it must accept unencrypted HTTP/2, and needs a wrapper that fills in Request.TLS.
func (g *Gateway) Configure(server *http.Server) {
	server.Protocols = &http.Protocols{}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	if server.HTTP2 == nil {
		server.HTTP2 = &http.HTTP2Config{}
	}

	server.HTTP2.MaxReceiveBufferPerStream = httpStreamWindow
	// Without pings, a dead client would stay in wait queues.
	server.HTTP2.SendPingTimeout = pingAfter
	server.HTTP2.PingTimeout = pingTimeout
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(ctx, gatewayConnKey{}, conn)
	}

	next := server.Handler
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = r.WithContext(r.Context()) // a copy, because a handler must not change its request
		r.TLS = r.Context().Value(gatewayConnKey{}).(*gatewayConn).tls
		if isGRPC(r) {
			g.serveGRPC(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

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

// unroutedMethod is the method in the metrics of an HTTP request that is denied before it is routed.
const unroutedMethod = ourServices + "v1.HTTP/Unread"

// AdmitBody authenticates r from its headers, and may add headers to response. reserve counts bytes
// of the body against the [CallBudget], until release is called.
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

// setResponseHeaders sets the headers with the cluster ID and with the leader's applied index in message.
// message is nil if there is no response yet.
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

// fill does what the codec does for a gRPC call: it reserves memory for request, and puts a copy of it in e. If
// there is no memory, it sets e.err.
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

// Watch calls send for each message until ctx is done, the node ends the watch, or send fails. ctx
// must come from [Gateway.Begin]. A message counts as unread until send returns, so send must write
// it to the client with a timeout.
func (g *Gateway) Watch(
	ctx context.Context,
	request *leasepb.WatchRequest,
	send func(*leasepb.WatchResponse) error,
) error {
	call := callOf(ctx)
	stream := &gatewayStream{ctx: call.context(ctx), request: request, send: send}
	info := &grpc.StreamServerInfo{FullMethod: leasepb.LeaseService_Watch_FullMethodName, IsServerStream: true}
	return g.intercept.stream(g.leases, stream, info, func(_ any, stream grpc.ServerStream) error {
		typed := &grpc.GenericServerStream[leasepb.WatchRequest, leasepb.WatchResponse]{ServerStream: stream}
		r := &leasepb.WatchRequest{}
		if err := stream.RecvMsg(r); err != nil {
			return err
		}
		return g.leases.Watch(r, typed)
	})
}

// gatewayStream imitates a gRPC stream for the handler of a watch. It yields the one request, and passes each
// response to send.
type gatewayStream struct {
	ctx     context.Context
	request *leasepb.WatchRequest
	send    func(*leasepb.WatchResponse) error
}

var _ grpc.ServerStream = (*gatewayStream)(nil)

func (s *gatewayStream) Context() context.Context     { return s.ctx }
func (s *gatewayStream) SetHeader(metadata.MD) error  { return nil }
func (s *gatewayStream) SendHeader(metadata.MD) error { return nil }
func (s *gatewayStream) SetTrailer(metadata.MD)       {}

// RecvMsg implements [grpc.ServerStream].
func (s *gatewayStream) RecvMsg(into any) error {
	into.(*envelope).fill(s.request)
	return nil
}

// SendMsg implements [grpc.ServerStream]. It returns when the message is written.
func (s *gatewayStream) SendMsg(message any) error {
	data, ok := message.(*sendbudget.Message)
	if !ok {
		return fmt.Errorf("unexpected watch message type %T", message)
	}
	buffers := data.Buffers()
	defer buffers.Free()
	response := &leasepb.WatchResponse{}
	if err := decodeBuffers(buffers, response); err != nil {
		return err
	}
	return s.send(response)
}

func decodeBuffers(data mem.BufferSlice, into proto.Message) error {
	if err := proto.Unmarshal(data.Materialize(), into); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	return nil
}
