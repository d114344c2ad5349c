package api

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// healthInterval is how often the health is checked: a small part of an election.
const healthInterval = 100 * time.Millisecond

// Health serves grpc.health.v1:
//
//   - ClusterService is SERVING while the node is up, because it needs no leader.
//   - LeaseService is SERVING while the node can serve linearizable requests (see [Config.Serving]).
//     That includes a follower that is catching up or stalled, because it forwards requests. It
//     excludes a stalled leader.
//   - The whole server ("") is SERVING while the node is ready: LeaseService is serving, the node
//     has caught up since it started, and it has no problem (see [Condition]). A rolling restart
//     that waits for readiness therefore never has two lagging nodes.
//
// A node is stalled if it has made no progress for several seconds: see [Config.Stalled].
//
// Before Start and after Close, everything is NOT_SERVING.
type Health struct {
	node     Config
	server   *health.Server
	leaders  *leaderTracker // used to forward calls; it is here because checkLoop keeps it current
	caughtUp atomic.Bool    // set once, by catchUpLoop

	start  sync.Once
	cancel context.CancelFunc
	ctx    context.Context // the component's lifetime
	wg     sync.WaitGroup
}

// NewHealth returns the health service of n. The caller must call Start and Close.
func NewHealth(n Config) *Health {
	h := &Health{
		node:    n,
		server:  health.NewServer(),
		leaders: newLeaderTracker(func() string { return n.Backend().Leader().ID }),
	}

	h.ctx, h.cancel = context.WithCancel(context.Background())
	services := []string{
		"", // the whole server
		leasepb.LeaseService_ServiceDesc.ServiceName,
		leasepb.ClusterService_ServiceDesc.ServiceName,
	}

	for _, service := range services {
		h.server.SetServingStatus(service, healthpb.HealthCheckResponse_NOT_SERVING)
	}
	return h
}

// Start starts the health checks. It is idempotent.
func (h *Health) Start() {
	h.start.Do(func() {
		h.server.SetServingStatus(leasepb.ClusterService_ServiceDesc.ServiceName, healthpb.HealthCheckResponse_SERVING)
		h.wg.Go(h.checkLoop)
		h.wg.Go(h.catchUpLoop)
	})
}

// isClosing reports whether Close was called.
func (h *Health) isClosing() bool { return h.ctx.Err() != nil }

// Close sets everything to NOT_SERVING and joins the goroutines. Call it before stopping the
// servers, so that clients fail over in time. It is idempotent.
func (h *Health) Close() {
	h.cancel()
	h.start.Do(func() {}) // waits for a Start in progress, and disables later ones
	h.wg.Wait()
	h.server.Shutdown()
}

// checkLoop updates the leader tracker and the health statuses, periodically and whenever the leader changes.
func (h *Health) checkLoop() {
	for {
		h.leaders.observe()
		h.check()
		select {
		case <-h.node.LeaderChanged:
		case <-wakeup.Next(healthInterval):
		case <-h.ctx.Done():
			return
		}
	}
}

func (h *Health) check() {
	stalledLeader := h.node.isStalled() && h.node.Backend().IsLeader()
	servesLeases := h.node.Serving() && !stalledLeader
	h.server.SetServingStatus(leasepb.LeaseService_ServiceDesc.ServiceName, servingIf(servesLeases))
	h.server.SetServingStatus("", servingIf(h.NotReady() == nil))
}

func servingIf(serving bool) healthpb.HealthCheckResponse_ServingStatus {
	if serving {
		return healthpb.HealthCheckResponse_SERVING
	}
	return healthpb.HealthCheckResponse_NOT_SERVING
}

var (
	errNoLeader   = errors.New("no leader is known")
	errCatchingUp = errors.New("catching up: the node has not applied all committed entries yet")
)

// NotReady returns why the node is not ready, or nil if it is.
func (h *Health) NotReady() error {
	problem := h.node.condition().Problem
	switch {
	case problem != "":
		return errors.New(problem)
	case !h.node.Serving():
		return errNoLeader
	case !h.caughtUp.Load():
		return errCatchingUp
	default:
		return nil
	}
}

// IsVoter reports whether this node votes. Rely on it only once the node is ready. A node that replaces a
// member has that member's ID, so while it catches up, it can see an old configuration in which that ID is a
// voter.
func (h *Health) IsVoter() bool {
	return slices.ContainsFunc(h.node.Backend().Members(), func(m Member) bool {
		return m.ID == h.node.ID && m.Role == RoleVoter
	})
}

// healthServer adds the reason why the node is not ready, for which grpc.health.v1 has no field.
type healthServer struct {
	*health.Server
	notReady func() error
}

// maxHealthBytes limits a health request, which names a service.
const maxHealthBytes = 1 << 10

// limitHealthCheck wraps the generated handler of a unary health method. Unlike other calls, a probe must
// succeed without credentials, and on an overloaded node. So the wrapper ignores a failed authentication, and
// limits the request to maxHealthBytes instead of reserving memory from the [CallBudget].
func (n Config) limitHealthCheck(handle grpc.MethodHandler, method string) grpc.MethodHandler {
	return func(
		service any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor,
	) (any, error) {
		_, _ = n.authenticate(ctx) // valid credentials lift the limits of an [anonymousConn]
		return handle(service, ctx, func(request any) error {
			e := envelope{request: request, maxBytes: maxHealthBytes}
			if err := newCodec().receive(ctx, &e, decode); err != nil {
				return err
			}
			return statusFor(method, e.err)
		}, intercept)
	}
}

// Watch implements healthpb.HealthServer. The embedded server remembers every watched name forever, so a client
// could fill the memory with invented names. All unknown services are therefore watched under one name.
func (s healthServer) Watch(req *healthpb.HealthCheckRequest, stream healthpb.Health_WatchServer) error {
	if _, err := s.Check(stream.Context(), req); err != nil {
		req = &healthpb.HealthCheckRequest{Service: "unknown"}
	}
	return s.Server.Watch(req, stream)
}

// List implements healthpb.HealthServer.
func (s healthServer) List(ctx context.Context, req *healthpb.HealthListRequest) (*healthpb.HealthListResponse, error) {
	if err := s.notReady(); err != nil {
		_ = grpc.SetTrailer(ctx, metadata.Pairs(wire.NotReadyTrailer, err.Error())) // fails only if the client is gone
	}
	return s.Server.List(ctx, req)
}

// catchUpLoop asks the leader for its applied index, waits until this node has applied as much, and sets
// caughtUp. That flag is never cleared: every follower lags at times, and readiness must not depend on load.
func (h *Health) catchUpLoop() {
	ticker := time.NewTicker(healthInterval)
	defer ticker.Stop()
	var goal uint64 // 0 until a leader has reported its index
	for {
		if goal == 0 {
			goal = h.leaderIndex()
		}
		if goal > 0 && h.node.Backend().AppliedIndex() >= goal {
			h.caughtUp.Store(true)
			return
		}
		select {
		case <-ticker.C:
		case <-h.ctx.Done():
			return
		}
	}
}

// leaderIndex returns the leader's applied index, or 0 if unknown. Leadership need not be
// confirmed, because any applied entry is committed.
func (h *Health) leaderIndex() uint64 {
	backend := h.node.Backend()
	if backend.IsLeader() {
		return backend.AppliedIndex()
	}

	leader := backend.Leader().ID
	if leader == "" || leader == h.node.ID {
		return 0
	}

	ctx, cancel := context.WithTimeout(h.ctx, h.node.condition().peerTimeout())
	defer cancel()
	state := h.node.peerStatus(ctx, leader, &peerpb.StateRequest{})
	if state.GetRole() != string(RoleLeader) || !state.GetHealthy() {
		return 0
	}
	return state.GetAppliedIndex()
}
