package api

import (
	"context"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// proposer proposes mutations, and returns an outcome for each.
type proposer func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error)

// proposeAsCaller proposes mutations under the caller's identity and within its rate quota.
func (s *leaseServer) proposeAsCaller(
	ctx context.Context,
	mutations []protocol.Mutation,
	propose proposer,
) ([]protocol.Outcome, error) {
	if err := addSessionIdentity(ctx, mutations); err != nil {
		return nil, err
	}
	// Without an access policy, there are no quotas. A call that was charged when it arrived is not charged again.
	if s.node.Access == nil || wasChargedOnArrival(mutations[0].Op) {
		return propose(ctx, mutations)
	}
	meter := failureMeter{node: &s.node, quotas: s.quotas.limiter, identity: flow.Of(ctx)}
	return meter.propose(ctx, mutations, propose)
}

// failureMeter applies a caller's rate quota to its renewals, releases and administrative mutations.
//
// A quota must never cost a client a valid lease, so these mutations are free while they succeed.
// But a client must not fill the log with failing ones either. Each failure therefore puts the
// caller in debt for a while. During that time, the leader looks up each mutation before it
// proposes it, and charges those that cannot succeed. A caller without failures costs no lookups.
//
// For example, with a quota of 10 requests per second, 50 failed renewals cause a debt of 5 s.
type failureMeter struct {
	node     *Config
	quotas   *admission.Quotas
	identity string
}

func (f failureMeter) propose(
	ctx context.Context, mutations []protocol.Mutation, next proposer,
) ([]protocol.Outcome, error) {
	// IsLeader is false until a new leader has applied its first entry. Before that, its state may be behind, and a
	// lookup could miss a valid lease.
	if f.quotas.InDebt(f.identity) && f.node.Backend().IsLeader() {
		return f.proposeInDebt(ctx, mutations, next)
	}
	return f.proposeAndCount(ctx, mutations, next)
}

// proposeAndCount proposes mutations, and adds the wasted ones to the caller's debt.
func (f failureMeter) proposeAndCount(
	ctx context.Context, mutations []protocol.Mutation, next proposer,
) ([]protocol.Outcome, error) {
	outcomes, err := next(ctx, mutations)
	wasted := 0
	for i, m := range mutations {
		outcome := protocol.Outcome{Err: err} // an error of the whole proposal applies to each mutation
		if err == nil {
			outcome = outcomes[i]
		}
		if isWasted(m, outcome) {
			wasted++
		}
	}
	if wasted > 0 {
		f.quotas.Owe(f.identity, wasted)
	}
	return outcomes, err
}

// charge counts one request against the caller's rate, and returns an error if that is used up.
func (f failureMeter) charge() error {
	err := f.quotas.Request(f.identity)
	f.quotas.Observe(f.identity, err) // for the metrics
	return err
}

// isWasted reports whether m may have reached the log in vain: it failed, or it changed nothing. A successful renewal
// never counts. Neither do the errors UNAVAILABLE and EXHAUSTED.
func isWasted(m protocol.Mutation, o protocol.Outcome) bool {
	if o.Err == nil {
		isRenewal := m.Op == lease.OpRenew || m.Op == protocol.OpRenewSession
		return !o.Result.Changed && !isRenewal
	}
	// An unknown outcome counts, because a caller can cause it by canceling.
	code := lease.CodeOf(o.Err)
	return code != lease.CodeUnavailable && code != lease.CodeExhausted
}

// proposeInDebt proposes the mutations of a caller who is in debt. Those that can succeed are free. Each of the
// others is charged, and is not proposed if that exceeds the caller's rate.
func (f failureMeter) proposeInDebt(
	ctx context.Context, mutations []protocol.Mutation, next proposer,
) ([]protocol.Outcome, error) {
	backend := f.node.Backend()
	outcomes := make([]protocol.Outcome, len(mutations))
	var admitted []protocol.Mutation
	for i, m := range mutations {
		if !canSucceed(m, backend) {
			outcomes[i].Err = f.charge()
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

	proposed, err := f.proposeAndCount(ctx, admitted, next)
	if err != nil {
		return nil, err
	}

	// The outcomes that have no error yet belong to the admitted mutations, in the same order.
	for i := range outcomes {
		if outcomes[i].Err == nil {
			outcomes[i] = proposed[0]
			proposed = proposed[1:]
		}
	}
	return outcomes, nil
}

// canSucceed reports whether m would be of use in state: see [isWasted].
func canSucceed(m protocol.Mutation, state State) bool {
	if m.Op == protocol.OpRenewSession {
		s, ok := state.Session(m.Session)
		return ok && s.Owner == m.Owner && s.Identity == m.Identity
	}

	outcome, err := state.DryRun(m)
	return err != nil || !isWasted(m, outcome) // in doubt, do not charge
}
