package api

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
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
//     it handles them in [leaseServer.metered].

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
	if !flow.IsIdentity(identity) || !countsAgainstRate(request) {
		return handle(ctx, request)
	}
	// Count a rejection by any quota in the metrics. FromCall decodes one that comes from the leader.
	defer func() { g.limiter.Observe(identity, wire.FromCall(err, wire.Reads)) }()

	// A client waits for a key with a series of overlapping acquires, called polls. Only the first is charged,
	// unless they come too fast, because a rejection would cost the client its place in the queue.
	if r, ok := request.(*leasepb.AcquireRequest); ok && r.GetWaitMs() > 0 {
		done, err := g.limiter.Poll(admission.Waiter{
			Identity:  identity,
			Key:       r.GetKey(),
			Owner:     r.GetOwner(),
			RequestID: r.GetRequestId(),
		})
		if err != nil {
			return nil, err
		}
		defer done()
	} else if err := g.limiter.Request(identity); err != nil {
		return nil, err
	}
	return handle(ctx, request)
}

// countsAgainstRate reports whether a request is charged on arrival. Renewals, releases and
// administrative calls are not.
func countsAgainstRate(request any) bool {
	switch request.(type) {
	case *leasepb.AcquireRequest, *leasepb.OpenSessionRequest:
		return true
	}
	permission := requirementOf(request).Permission
	return permission == access.Read || permission == access.Forget
}

// proposer proposes mutations, and returns an outcome for each.
type proposer func(context.Context, []lease.Mutation) ([]lease.Outcome, error)

// metered proposes mutations on behalf of the caller, and applies the rate quota to those that were
// not charged on arrival.
//
// A quota must never cost a client a valid lease, so these mutations are free while they succeed.
// But a client must not fill the log with failing ones either. Each failure therefore puts the
// caller in debt for a while. During that time, the leader looks up each mutation before it
// proposes it, and charges those that cannot succeed. A caller without failures costs no lookups.
//
// For example, with a quota of 10 requests per second, 50 failed renewals cause a debt of 5 s.
func (s *leaseServer) metered(
	ctx context.Context,
	mutations []lease.Mutation,
	propose proposer,
) ([]lease.Outcome, error) {
	if err := addSessionIdentity(ctx, mutations); err != nil {
		return nil, err
	}
	identity := flow.Of(ctx)
	op := mutations[0].Op
	chargedOnArrival := op == lease.OpAcquire || op == lease.OpForget || op == lease.OpOpenSession
	if s.node.Access == nil || chargedOnArrival {
		return propose(ctx, mutations)
	}

	proposeAndCount := func(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
		outcomes, err := propose(ctx, mutations)
		if n := countFailures(mutations, outcomes, err); n > 0 {
			s.quotas.limiter.Owe(identity, n)
		}
		return outcomes, err
	}

	// IsLeader is false until a new leader has applied its first entry. Before that, its state may be behind, and a
	// lookup could miss a valid lease.
	if s.quotas.limiter.InDebt(identity) && s.node.Backend().IsLeader() {
		return s.proposeInDebt(ctx, mutations, proposeAndCount)
	}
	return proposeAndCount(ctx, mutations)
}

// countFailures counts the mutations that may have reached the log in vain: those that failed, and those other
// than renewals that changed nothing. Unknown outcomes count, because a caller can cause them by canceling.
// UNAVAILABLE and EXHAUSTED do not. If err is set, it is the outcome of all mutations.
func countFailures(mutations []lease.Mutation, outcomes []lease.Outcome, err error) (n int) {
	for i, m := range mutations {
		o := lease.Outcome{Err: err}
		if err == nil {
			o = outcomes[i]
		}
		isRenewal := m.Op == lease.OpRenew || m.Op == lease.OpRenewSession
		if o.Err == nil && (o.Result.Changed || isRenewal) {
			continue
		}
		if code := lease.CodeOf(o.Err); code != lease.CodeUnavailable && code != lease.CodeExhausted {
			n++
		}
	}
	return n
}

// proposeInDebt proposes the mutations of a caller who is in debt. Those that can succeed are free. Each of the
// others is charged, and is not proposed if that exceeds the caller's rate.
func (s *leaseServer) proposeInDebt(
	ctx context.Context,
	mutations []lease.Mutation,
	propose proposer,
) ([]lease.Outcome, error) {
	backend := s.node.Backend()
	identity := flow.Of(ctx)
	outcomes := make([]lease.Outcome, len(mutations))
	var admitted []lease.Mutation
	for i, m := range mutations {
		if !canSucceed(m, backend) {
			outcomes[i].Err = s.quotas.limiter.Request(identity)
			s.quotas.limiter.Observe(identity, outcomes[i].Err)
		}
		if outcomes[i].Err == nil {
			admitted = append(admitted, m)
		}
	}

	// The rejections rely on this node's state. If the node was deposed without knowing it, that state lacks
	// the leases of the new leader, and the rejections may be wrong. Normally the proposal below would then
	// fail. If there is nothing to propose, confirm the leadership instead.
	if len(admitted) == 0 {
		return outcomes, backend.ConfirmLeadership(ctx)
	}

	proposed, err := propose(ctx, admitted)
	if err != nil {
		return nil, err
	}

	// Put the outcomes of the admitted mutations between the rejections.
	for i := range outcomes {
		if outcomes[i].Err == nil {
			outcomes[i] = proposed[0]
			proposed = proposed[1:]
		}
	}
	return outcomes, nil
}

// canSucceed reports whether m names a lease or a session that is still valid in state. To retire a key, it is
// enough that the key has a record.
func canSucceed(m lease.Mutation, state State) bool {
	if m.Op == lease.OpRenewSession {
		s, ok := state.Session(m.Session)
		return ok && s.Owner == m.Owner && s.Identity == m.Identity
	}

	view, err := state.Get(m.Key)
	r := view.Record
	switch {
	case err != nil:
		return true // in doubt, do not charge
	case m.Op == lease.OpRetire:
		return r.Epoch != 0 // a key without a record has epoch 0
	case r.ExpiredAt(view.Now) || r.Epoch != m.Epoch:
		return false
	default:
		return m.Op == lease.OpEvict || r.Owner == m.Owner // an eviction names no owner
	}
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
func (n Config) withQuotas(ctx context.Context, p lease.Poll) lease.Poll {
	if n.Access != nil {
		p.Mutation.Quota = n.Access.Policy().PrefixQuota(p.Mutation.Key)
		p.WaiterQuota = n.identityQuota(flow.Of(ctx)).Waiters
	}
	return p
}
