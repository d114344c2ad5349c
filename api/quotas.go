package api

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// This file applies the policy's quotas. An identity's rate quota is a number of requests per second. To charge
// a request is to count it against that rate, and to reject it if the rate is used up. That happens in two
// places:
//
//   - Acquires, reads and the like are charged on arrival, by the [quotaGuard] of the node that the client
//     calls.
//   - Renewals, releases and administrative mutations are free unless they fail. Only the leader can tell, so
//     it handles them in a [failureMeter].

// quotaGuard enforces an identity's quotas of requests and watches, at the node to which the client sends its
// calls.
type quotaGuard struct{ limiter *admission.Quotas }

func newQuotaGuard(n Config, registry prometheus.Registerer) (quotaGuard, error) {
	l := admission.NewQuotas(n.identityQuota)
	return quotaGuard{l}, l.Register(registry)
}

// unary is the interceptor that charges a call to the rate quota of its identity. For an anonymous client, flow.Of
// returns a source address instead, which has no quota.
func (g quotaGuard) unary(
	ctx context.Context,
	request any,
	_ *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (response any, err error) {
	identity := flow.Of(ctx)
	if !flow.IsIdentity(identity) || !isChargedOnArrival(request) {
		return handle(ctx, request)
	}
	// Count a rejection by any quota in the metrics. FromCall decodes one that comes from the leader.
	defer func() { g.limiter.Observe(identity, wire.FromCall(err, wire.Reads)) }()

	acquire, isAcquire := request.(*leasepb.AcquireRequest)
	if isAcquire && acquire.GetWaitMs() > 0 {
		done, err := g.chargePoll(identity, acquire)
		if err != nil {
			return nil, err
		}
		defer done()
		return handle(ctx, request)
	}
	if err := g.limiter.Request(identity); err != nil {
		return nil, err
	}
	return handle(ctx, request)
}

// chargePoll charges one of the overlapping acquires, or "polls", with which a client waits for a key. Only the first
// is charged, unless they come too fast, because a rejection would cost the client its place in the queue.
func (g quotaGuard) chargePoll(identity string, r *leasepb.AcquireRequest) (done func(), err error) {
	return g.limiter.Poll(admission.Waiter{
		Identity:  identity,
		Key:       r.GetKey(),
		Owner:     r.GetOwner(),
		RequestID: r.GetRequestId(),
	})
}

// isChargedOnArrival reports whether a request is charged on arrival. Renewals, releases and
// administrative calls are not.
func isChargedOnArrival(request any) bool {
	switch request.(type) {
	case *leasepb.AcquireRequest, *leasepb.OpenSessionRequest:
		return true
	}
	permission := requirementOf(request).Permission
	return permission == access.Read || permission == access.Forget
}

// wasChargedOnArrival is [isChargedOnArrival] for the leader, which sees a mutation instead of its request.
func wasChargedOnArrival(op lease.Op) bool {
	return op == lease.OpAcquire || op == lease.OpForget || op == protocol.OpOpenSession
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

func (n Config) identityQuota(identity string) access.IdentityQuota {
	if n.Access == nil {
		return access.IdentityQuota{}
	}
	return n.Access.Policy().IdentityQuota(identity)
}

// withQuotas adds the cluster-wide quotas to an acquire. Only the leader calls it.
func (n Config) withQuotas(ctx context.Context, p protocol.Poll) protocol.Poll {
	if n.Access != nil {
		p.Mutation.Quota = n.Access.Policy().PrefixQuota(p.Mutation.Key)
		p.WaiterQuota = n.identityQuota(flow.Of(ctx)).Waiters
	}
	return p
}
