package api

import (
	"cmp"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/reflection"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// This file assembles the two gRPC servers, for clients (the API port) and for other nodes (the peer port), and fixes
// the order of their interceptors. A "flow" is all the traffic of one client. A "call stream" is one gRPC stream that
// carries many small calls, and a "page" is one response of a listing.
//
// Three budgets limit the memory that clients can occupy:
//
//	the call budget      requests in progress (Config.Calls)
//	the send budget      pages and watch messages that a client has not read
//	the response budget  all other unread responses

const (
	// defaultTimeout is the timeout of a call without a deadline.
	defaultTimeout = 30 * time.Second
	// minPingInterval is how often a client may ping. leasenode clients do it every 10 s.
	minPingInterval = 5 * time.Second
	// streamWindow and connWindow are the HTTP/2 flow-control windows. They are static, because gRPC tunes
	// dynamic ones with pings, which would add a ping to each session renewal. A request may be larger than
	// streamWindow: gRPC extends the window when the node begins to read it.
	streamWindow = 64 << 10
	connWindow   = 4 << 20
	// pingTimeout is how long a client may take to acknowledge a ping or data. It allows for a round
	// trip of 3 s with a retransmission.
	pingTimeout = 10 * time.Second
	// pingAfter is how long a connection may be silent before the server pings it.
	pingAfter = 10 * time.Second
	// connectTimeout limits the handshake of a connection.
	connectTimeout = 10 * time.Second
	// maxStreams limits the calls in flight on a client connection.
	maxStreams = 1000
	// maxHeaderBytes limits the headers of a call: a token, a trace context and a cluster ID.
	maxHeaderBytes = 16 << 10
	// maxPeerCalls replaces maxStreams on the peer port, and is effectively unlimited. A follower forwards the
	// calls of all its clients on one connection, so one client could use up any fixed limit. The [CallBudget]
	// limits these calls for each client instead.
	maxPeerCalls = 1 << 30
)

// PublicServer is the server of the API port.
//
// The HTTP server passes some gRPC calls to it: see [Gateway.serveGRPC]. Stop waits for those calls too, so
// close the HTTP server concurrently. Do not call GracefulStop, which gRPC does not support for such calls.
type PublicServer struct {
	*grpc.Server
	// Gateway calls the same services for HTTP clients, in process.
	Gateway   *Gateway
	quotas    quotaGuard
	throttled *prometheus.GaugeVec
}

// NewPublicServer returns the server of the API port: LeaseService, CallStreamService,
// ClusterService, h as grpc.health.v1, and reflection. It forwards requests to the leader as
// needed. It registers its metrics with registry, which must not have them yet.
func NewPublicServer(n Config, h *Health, registry prometheus.Registerer) (*PublicServer, error) {
	m, err := newMetrics(registry)
	if err != nil {
		return nil, err
	}

	budget, err := sendbudget.New(sendbudget.Config{
		Bytes:     n.Watch.WithDefaults().SendBudget,
		Logger:    n.Logger,
		Throttled: m.throttled.WithLabelValues("send_budget"),
	}, registry)
	if err != nil {
		return nil, err
	}

	responses, err := sendbudget.NewResponseBudget(sendbudget.Config{
		Bytes:     cmp.Or(n.ResponseBudget, defaultResponseBudget),
		Logger:    n.Logger,
		Throttled: m.throttled.WithLabelValues("response_budget"),
	}, registry)
	if err != nil {
		return nil, err
	}

	watches, err := watch.NewServer(n.watched(m.throttled.WithLabelValues("watch_encoding")), n.Watch, registry)
	if err != nil {
		return nil, err
	}

	if err := n.Calls.Register(registry); err != nil {
		return nil, err
	}
	a := newAuthorizer(n)
	limiters := admission.NewFlowLimiters(m.throttled)
	quotas, err := newQuotaGuard(n, registry)
	if err != nil {
		return nil, err
	}

	clients := connCredentials{
		TransportCredentials: n.credentials(),
		budget:               budget,
		responses:            responses,
		limiters:             limiters,
		logger:               n.Logger,
		mismatches:           &rate.Sometimes{First: 10, Interval: 10 * time.Second},
		hasPolicy:            n.Access != nil,
	}

	observe := observer{logger: n.Logger, metrics: m, isStopping: h.isClosing}
	intercept := publicInterceptors(n, observe, quotas, limiters, a)
	server := newServer(n, intercept, maxStreams, grpc.Creds(clients))
	service := &leaseServer{
		node:       n,
		mode:       forwarding,
		authorizer: a,
		quotas:     quotas,
		limiters:   limiters,
		watches:    watches,
		leaders:    h.leaders,
	}

	n.register(server, &leasepb.LeaseService_ServiceDesc, service)
	streams := newCallStreamServer(service, intercept.call, maxStreams, m.throttled)
	n.register(server, &leasepb.CallStreamService_ServiceDesc, streams)
	cluster := &clusterServer{node: n, authorizer: a}
	n.register(server, &leasepb.ClusterService_ServiceDesc, cluster)
	healthDesc := wrapMethods(&healthpb.Health_ServiceDesc, n.limitHealthCheck)
	server.RegisterService(healthDesc, healthServer{h.server, h.NotReady})
	reflection.Register(server)
	return &PublicServer{
		Server:    server,
		Gateway:   newGateway(server, clients, intercept, service, cluster),
		quotas:    quotas,
		throttled: m.throttled,
	}, nil
}

// NewPeerServer returns the server of the peer port: PeerService, and the services for forwarded
// calls, which it never forwards again. It counts no requests, because the node that receives a call
// from a client does. It shares the quotas of public, and its gauge of throttled calls.
func NewPeerServer(n Config, public *PublicServer) *grpc.Server {
	intercept := peerInterceptors(n, admission.NewFlowLimiters(public.throttled))
	server := newServer(n, intercept, maxPeerCalls)
	service := &leaseServer{node: n, mode: localOnly, quotas: public.quotas}
	n.register(server, &leasepb.LeaseService_ServiceDesc, service)
	streams := newCallStreamServer(service, intercept.call, maxPeerCalls, public.throttled)
	n.register(server, &leasepb.CallStreamService_ServiceDesc, streams)
	n.register(server, &leasepb.ClusterService_ServiceDesc, &clusterServer{node: n, mode: localOnly})
	n.register(server, &peerpb.PeerService_ServiceDesc, &peerServer{node: n})
	return server
}

// interceptors holds the interceptor chains of a server.
type interceptors struct {
	// A request on a call stream passes through the chain "call". An ordinary unary RPC passes through "unary", which
	// begins with that same chain.
	call, unary grpc.UnaryServerInterceptor
	stream      grpc.StreamServerInterceptor
}

// publicInterceptors returns the stages of a call on the API port, outermost first. Before them,
// [unaryMethod.serve] authenticates a unary call and reserves its memory.
func publicInterceptors(
	n Config,
	observe observer,
	quotas quotaGuard,
	limiters *admission.FlowLimiters,
	authorize *authorizer,
) interceptors {
	errs := errorGuard{node: n}
	cluster := clusterGuard{node: n}
	call := chainUnary(
		n.Trace,                 // first, so that the span includes queuing
		observe.unary,           // sees the status that the client gets
		errs.status,             // converts the errors of all later stages
		cluster.unary,           // a call for another cluster costs no quota
		n.Calls.LimitNewWaiters, // before the quota, so that a rejected waiter is not charged
		quotas.unary,            // rejects before a call is queued
		limiters.Unary,          // queues the call if its client has too many in progress
		authorize.unary,         // after queuing, so that the current policy applies
		defaultDeadline,         // limits the next stage and the handler
		n.reserveResponse,       // last, so that queued calls hold no response capacity
	)

	return interceptors{
		call: call,
		unary: chainUnary(
			call,
			countResponses, // a call stream counts its own replies
			budgetPages,    // encodes a page, so that countResponses skips it
		),
		stream: chainStream(
			n.authenticateStream(), // sets the flow, or records that authentication has failed
			observe.stream,         // sees the status that the client gets
			errs.statusStream,      // converts the errors of all later stages
			cluster.stream,         // rejects before a message is read
			n.decodeStream,         // rejects an unauthenticated stream, and limits messages
		),
	}
}

// peerInterceptors is [publicInterceptors] for the peer port. The forwarding node has already counted
// and authorized a call, and peers are trusted to read their responses.
func peerInterceptors(n Config, limiters *admission.FlowLimiters) interceptors {
	errs := errorGuard{node: n}
	cluster := clusterGuard{node: n}
	audit := forwardedAudit{n.Logger.Named("audit")}
	call := chainUnary(
		n.Trace,                 // first, so that the span includes queuing
		errs.status,             // converts the errors of all later stages
		cluster.unary,           // a call for another cluster is not queued
		n.Calls.LimitNewWaiters, // rejects before a call is queued
		limiters.Unary,          // queues a flow's calls from all followers together
		audit.unary,             // logs only calls that reach the handler
		defaultDeadline,         // limits the handler
	)
	return interceptors{
		call:  call,
		unary: call,
		stream: chainStream(
			n.authenticateStream(), // sets the forwarded flow
			errs.statusStream,      // converts the errors of all later stages
			cluster.stream,         // rejects before a message is read
			n.decodeStream,         // limits messages
		),
	}
}

// newServer returns a server without services. A connection has at most streams calls in progress.
func newServer(n Config, intercept interceptors, streams uint32, options ...grpc.ServerOption) *grpc.Server {
	return grpc.NewServer(append(options,
		grpc.ChainUnaryInterceptor(clusterGuard{node: n}.identify, intercept.unary),
		grpc.StreamInterceptor(intercept.stream),
		grpc.ForceServerCodecV2(newCodec()),
		grpc.MaxConcurrentStreams(streams),
		grpc.StaticStreamWindowSize(streamWindow),
		grpc.StaticConnWindowSize(connWindow),
		grpc.MaxRecvMsgSize(maxReadBytes),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.MaxSendMsgSize(wire.MaxResponseBytes),
		grpc.ConnectionTimeout(connectTimeout),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime:             minPingInterval,
			PermitWithoutStream: true,
		}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: pingAfter, Timeout: pingTimeout}),
		grpc.WaitForHandlers(true),
	)...)
}

func (n Config) credentials() credentials.TransportCredentials {
	if n.Credentials == nil {
		return insecure.NewCredentials()
	}
	return n.Credentials
}
