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

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

const (
	// defaultTimeout is the timeout of a call without a deadline.
	defaultTimeout = 30 * time.Second
	// minPingInterval is how often a client may ping. leasenode clients do it every 10 s.
	minPingInterval = 5 * time.Second
	// pingTimeout is how long a client may take to acknowledge a ping or data. It allows for a round
	// trip of 3 s with a retransmission.
	pingTimeout = 10 * time.Second
	// connectTimeout limits the handshake of a connection.
	connectTimeout = 10 * time.Second
	// maxStreams limits the calls in flight on a client connection.
	maxStreams = 1000
	// maxHeaderBytes limits the headers of a call: a token, a trace context and a cluster ID.
	maxHeaderBytes = 16 << 10
	// maxPeerCalls is maxStreams for a peer's connection or call stream. These carry all flows, so
	// it is effectively unlimited: the [CallBudget] limits them fairly.
	maxPeerCalls = 1 << 30
)

// PublicServer is the server of the API port. Stop waits for the calls in progress. GracefulStop
// also waits for health streams and watches, which last as long as their clients want.
type PublicServer struct {
	*grpc.Server
	// Gateway calls the same services for HTTP clients, in process.
	Gateway *Gateway
	quotas  quotaGuard
}

// NewPublicServer returns the server of the API port: LeaseService, CallStreamService,
// ClusterService, h as grpc.health.v1, and reflection. It forwards requests to the leader as
// needed. It registers its metrics with registry, which must not have them yet.
func NewPublicServer(n Config, h *Health, registry prometheus.Registerer) (*PublicServer, error) {
	m, err := newMetrics(registry)
	if err != nil {
		return nil, err
	}
	budget, err := sendbudget.New(n.Watch.WithDefaults().SendBudget, n.Logger, registry)
	if err != nil {
		return nil, err
	}
	responses, err := sendbudget.NewResponseBudget(cmp.Or(n.ResponseBudget, defaultResponseBudget), n.Logger, registry)
	if err != nil {
		return nil, err
	}
	watches, err := watch.NewServer(n.watched(), n.Watch, registry)
	if err != nil {
		return nil, err
	}
	if err := n.Calls.register(registry); err != nil {
		return nil, err
	}
	a, limiters := newAuthorizer(n), newFlowLimiters()
	if err := limiters.register(registry); err != nil {
		return nil, err
	}
	quotas, err := newQuotaGuard(n, registry)
	if err != nil {
		return nil, err
	}
	clients := connCredentials{n.credentials(), budget, responses, limiters, n.Logger, &rate.Sometimes{First: 10, Interval: 10 * time.Second}, n.Access != nil}
	server, intercept := newServer(n, maxStreams, []grpc.UnaryServerInterceptor{quotas.unary, limiters.unary, a.unary}, []grpc.ServerOption{grpc.Creds(clients)}, observer{logger: n.Logger, metrics: m, rejections: n.Rejections, isStopping: h.isClosing})
	service := &leaseServer{node: n, mode: forwarding, authorizer: a, quotas: quotas, limiters: limiters, watches: watches, leaders: h.leaders}
	n.register(server, &leasepb.LeaseService_ServiceDesc, service)
	n.register(server, &leasepb.CallStreamService_ServiceDesc, newCallStreamServer(service, intercept.call, maxStreams))
	cluster := &clusterServer{node: n, authorizer: a}
	n.register(server, &leasepb.ClusterService_ServiceDesc, cluster)
	server.RegisterService(wrapMethods(&healthpb.Health_ServiceDesc, limitHealthCheck), healthServer{h.server, h.NotReady})
	reflection.Register(server)
	return &PublicServer{Server: server, Gateway: newGateway(clients, intercept, service, cluster), quotas: quotas}, nil
}

// NewPeerServer returns the server of the peer port: PeerService, and the services for forwarded
// calls, which it never forwards again. It has no metrics, because the node that receives a call
// from a client counts it. It shares the quotas of public.
func NewPeerServer(n Config, public *PublicServer) *grpc.Server {
	// The node that forwards a call has authorized it.
	audit := forwardedAudit{n.Logger.Named("audit")}
	server, intercept := newServer(n, maxPeerCalls, []grpc.UnaryServerInterceptor{newFlowLimiters().unary, audit.unary}, nil)
	service := &leaseServer{node: n, mode: localOnly, quotas: public.quotas}
	n.register(server, &leasepb.LeaseService_ServiceDesc, service)
	n.register(server, &leasepb.CallStreamService_ServiceDesc, newCallStreamServer(service, intercept.call, maxPeerCalls))
	n.register(server, &leasepb.ClusterService_ServiceDesc, &clusterServer{node: n, mode: localOnly})
	n.register(server, &peerpb.PeerService_ServiceDesc, &peerServer{node: n})
	return server
}

// interceptors holds the interceptor chains of a server.
type interceptors struct {
	// call applies to every call, including those on call streams. unary extends it for unary RPCs.
	call, unary grpc.UnaryServerInterceptor
	stream      grpc.StreamServerInterceptor
}

// newServer returns a server without services, and its interceptors. A connection has at most
// streams calls in progress. The guards see a call before its handler. The observers see each
// call as its client does.
func newServer(n Config, streams uint32, guards []grpc.UnaryServerInterceptor, options []grpc.ServerOption, observers ...observer) (*grpc.Server, interceptors) {
	guard, cluster := errorGuard{node: n}, clusterGuard{node: n}
	var unary []grpc.UnaryServerInterceptor
	if n.Trace != nil {
		unary = append(unary, n.Trace)
	}
	stream := []grpc.StreamServerInterceptor{n.authenticateStream()}
	for _, o := range observers {
		unary, stream = append(unary, o.unary), append(stream, o.stream)
	}
	unary = append(append(unary, guard.status, cluster.unary, n.Calls.limitNewWaiters), guards...)
	intercept := interceptors{
		call:   chainUnary(append(unary, defaultDeadline, reserveResponse)),
		stream: chainStream(append(stream, guard.statusStream, cluster.stream, n.decodeStream)),
	}
	intercept.unary = chainUnary([]grpc.UnaryServerInterceptor{intercept.call, countResponses, budgetPages})
	return grpc.NewServer(append(options,
		grpc.ChainUnaryInterceptor(cluster.identify, intercept.unary),
		grpc.StreamInterceptor(intercept.stream),
		grpc.ForceServerCodecV2(newCodec()),
		grpc.MaxConcurrentStreams(streams),
		grpc.MaxRecvMsgSize(maxReadBytes),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.MaxSendMsgSize(wire.MaxResponseBytes),
		grpc.ConnectionTimeout(connectTimeout),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: minPingInterval, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: pingTimeout}),
		grpc.WaitForHandlers(true),
	)...), intercept
}

func (n Config) credentials() credentials.TransportCredentials {
	if n.Credentials == nil {
		return insecure.NewCredentials()
	}
	return n.Credentials
}
