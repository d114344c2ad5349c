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
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// This file assembles the two gRPC servers, for clients (the API port) and for other nodes (the peer port).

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
	// pingAfter is how long a connection may be silent before the server pings it. A client's own ping comes first,
	// and makes that needless.
	pingAfter = 12 * time.Second
	// connectTimeout limits the handshake of a connection.
	connectTimeout = 10 * time.Second
	// maxStreams limits the calls in flight on a client connection.
	maxStreams = 1000
	// maxHeaderBytes limits the headers of a call: a token of up to 16 KiB, a trace context and a cluster ID.
	maxHeaderBytes = 17 << 10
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
	limiters  *admission.FlowLimiters
	throttled *prometheus.GaugeVec
}

// NewPublicServer returns the server of the API port: LeaseService, CallStreamService,
// ClusterService, health as grpc.health.v1, and reflection. It forwards requests to the leader as
// needed. It registers its metrics with registry, which must not have them yet.
func NewPublicServer(n Config, health *Health, registry prometheus.Registerer) (*PublicServer, error) {
	metrics, err := newMetrics(registry)
	if err != nil {
		return nil, err
	}

	unread, err := newUnreadBudgets(n, metrics.throttled, registry)
	if err != nil {
		return nil, err
	}
	watchConfig := n.watchConfig(metrics.throttled.WithLabelValues("watch_encoding"))
	watches, err := watch.NewServer(watchConfig, n.Watch, registry)
	if err != nil {
		return nil, err
	}

	if err := n.Calls.Register(registry); err != nil {
		return nil, err
	}
	authorize := newAuthorizer(n)
	limiters := admission.NewFlowLimiters(metrics.throttled)
	quotas, err := newQuotaGuard(n, registry)
	if err != nil {
		return nil, err
	}

	creds := connCredentials{
		TransportCredentials: n.credentials(),
		budget:               unread.send,
		responses:            unread.responses,
		limiters:             limiters,
		logger:               n.Logger,
		mismatches:           &rate.Sometimes{First: 10, Interval: 10 * time.Second},
		hasPolicy:            n.Access != nil,
	}

	observe := observer{logger: n.Logger, metrics: metrics, isStopping: health.isClosing}
	intercept := publicInterceptors(n, observe, quotas, limiters, authorize)
	server := newServer(n, intercept, maxStreams, grpc.Creds(creds))
	service := &leaseServer{
		node:       n,
		mode:       forwarding,
		authorizer: authorize,
		quotas:     quotas,
		limiters:   limiters,
		watches:    watches,
		leaders:    health.leaders,
	}

	n.register(server, &leasepb.LeaseService_ServiceDesc, service)
	callStreams := newCallStreamServer(service, intercept.call, maxStreams, metrics.throttled)
	n.register(server, &streampb.CallStreamService_ServiceDesc, callStreams)
	cluster := &clusterServer{node: n, authorizer: authorize}
	n.register(server, &leasepb.ClusterService_ServiceDesc, cluster)
	registerStandardServices(server, n, health)
	return &PublicServer{
		Server:    server,
		Gateway:   newGateway(server, creds, intercept, service, cluster),
		quotas:    quotas,
		limiters:  limiters,
		throttled: metrics.throttled,
	}, nil
}

// Yield waits for as long as a renewal that arrives now would wait for a CPU.
func (s *PublicServer) Yield() { s.limiters.Yield() }

// unreadBudgets limit the memory of the responses that clients have not read. Config.Calls does that for requests.
type unreadBudgets struct {
	send      *sendbudget.Budget         // pages of listings, and messages of watches
	responses *sendbudget.ResponseBudget // all others
}

func newUnreadBudgets(n Config, throttled *prometheus.GaugeVec, registry prometheus.Registerer) (unreadBudgets, error) {
	send, err := sendbudget.New(sendbudget.Config{
		Bytes:     n.Watch.WithDefaults().SendBudget,
		Logger:    n.Logger,
		Throttled: throttled.WithLabelValues("send_budget"),
	}, registry)
	if err != nil {
		return unreadBudgets{}, err
	}

	responses, err := sendbudget.NewResponseBudget(sendbudget.Config{
		Bytes:     cmp.Or(n.ResponseBudget, defaultResponseBudget),
		Logger:    n.Logger,
		Throttled: throttled.WithLabelValues("response_budget"),
	}, registry)
	if err != nil {
		return unreadBudgets{}, err
	}

	return unreadBudgets{send: send, responses: responses}, nil
}

// registerStandardServices adds gRPC's own services, for health checks and reflection.
func registerStandardServices(server *grpc.Server, n Config, health *Health) {
	healthDesc := wrapMethods(&healthpb.Health_ServiceDesc, n.limitHealthCheck)
	server.RegisterService(healthDesc, healthServer{health.server, health.NotReady})
	reflection.Register(server)
}

// NewPeerServer returns the server of the peer port: PeerService, and the services for forwarded
// calls, which it never forwards again. It counts no requests, because the node that receives a call
// from a client does. It shares the quotas of public, and its gauge of throttled calls.
func NewPeerServer(n Config, public *PublicServer) *grpc.Server {
	intercept := peerInterceptors(n, admission.NewFlowLimiters(public.throttled))
	server := newServer(n, intercept, maxPeerCalls)
	service := &leaseServer{node: n, mode: localOnly, quotas: public.quotas}
	n.register(server, &leasepb.LeaseService_ServiceDesc, service)
	callStreams := newCallStreamServer(service, intercept.call, maxPeerCalls, public.throttled)
	n.register(server, &streampb.CallStreamService_ServiceDesc, callStreams)
	n.register(server, &leasepb.ClusterService_ServiceDesc, &clusterServer{node: n, mode: localOnly})
	n.register(server, &peerpb.PeerService_ServiceDesc, &peerServer{node: n})
	return server
}

// newServer returns a server without services. A connection has at most maxCalls calls in progress.
func newServer(n Config, intercept interceptors, maxCalls uint32, options ...grpc.ServerOption) *grpc.Server {
	return grpc.NewServer(append(options,
		grpc.ChainUnaryInterceptor(clusterGuard{node: n}.identify, intercept.unary),
		grpc.StreamInterceptor(intercept.stream),
		grpc.ForceServerCodecV2(newCodec()),
		grpc.MaxConcurrentStreams(maxCalls),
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
