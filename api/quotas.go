package api

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/quota"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// quotaGuard enforces the per-node quotas, at the node to which a client sends its calls.
type quotaGuard struct{ limiter *quota.Limiter }

func newQuotaGuard(n Node, registry prometheus.Registerer) (quotaGuard, error) {
	l := quota.NewLimiter(n.identityQuota)
	return quotaGuard{l}, l.Register(registry)
}

// unary is an interceptor. Renewals, releases and administration never count.
func (g quotaGuard) unary(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (response any, err error) {
	identity := flow.Of(ctx)
	if !flow.IsIdentity(identity) || !countsAgainstRate(request) {
		return handle(ctx, request)
	}
	defer func() { g.limiter.Observe(identity, wire.FromCall(err, wire.Reads)) }()
	if r, ok := request.(*leasepb.AcquireRequest); ok && r.GetWaitMs() > 0 {
		done, err := g.limiter.Poll(quota.Waiter{Identity: identity, Key: string(r.GetKey()), Owner: string(r.GetOwner()), RequestID: string(r.GetRequestId())})
		if err != nil {
			return nil, err
		}
		defer done()
	} else if err := g.limiter.Request(identity); err != nil {
		return nil, err
	}
	return handle(ctx, request)
}

func countsAgainstRate(request any) bool {
	if _, ok := request.(*leasepb.AcquireRequest); ok {
		return true
	}
	permission := requirementOf(request).Permission
	return permission == access.Read || permission == access.Forget
}

// watch admits a watch. The caller must call done when it ends.
func (g quotaGuard) watch(ctx context.Context) (done func(), err error) {
	identity := flow.Of(ctx)
	if !flow.IsIdentity(identity) {
		return func() {}, nil
	}
	done, err = g.limiter.Watch(identity)
	g.limiter.Observe(identity, err)
	return done, err
}

func (n Node) identityQuota(identity string) access.IdentityQuota {
	if n.Access == nil {
		return access.IdentityQuota{}
	}
	return n.Access.Policy().IdentityQuota(identity)
}

// withQuotas adds the cluster-wide quotas to an acquire. Only the leader calls it.
func (n Node) withQuotas(ctx context.Context, p lease.Poll) lease.Poll {
	if n.Access != nil {
		p.Mutation.Quota = n.Access.Policy().PrefixQuota(p.Mutation.Key)
		p.WaiterQuota = n.identityQuota(flow.Of(ctx)).Waiters
	}
	return p
}
