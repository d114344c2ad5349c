package wire

import (
	"cmp"
	"fmt"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// OutcomesFromProto returns the outcomes of a BatchRenew or BatchRelease of n requests, in
// order. A malformed result is an unknown outcome; a wrong number of results is an error for
// the whole batch.
func OutcomesFromProto(p interface {
	GetResults() []*leasepb.MutationResult
}, n int,
) ([]lease.Outcome, error) {
	if got := len(p.GetResults()); got != n {
		return nil, fmt.Errorf("%d results for %d requests: %w", got, n, lease.ErrOutcomeUnknown)
	}
	outcomes := make([]lease.Outcome, n)
	for i, result := range p.GetResults() {
		switch r := result.GetOutcome().(type) {
		case *leasepb.MutationResult_Result:
			converted, err := ResultFromProto(r.Result)
			if err != nil {
				err = fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, err)
			}
			outcomes[i] = lease.Outcome{Result: converted, Err: err}
		case *leasepb.MutationResult_Failure:
			outcomes[i].Err = FailureFromProto(r.Failure, Mutates)
		default:
			outcomes[i].Err = fmt.Errorf("the request has no result: %w", lease.ErrOutcomeUnknown)
		}
	}
	return outcomes, nil
}

// RenewedToProto returns the compact form of the outcomes of renewals, or nil if one has failed.
// It rounds like [MutationResultToProto].
func RenewedToProto(outcomes []lease.Outcome) *leasepb.RenewedBatch {
	n := len(outcomes)
	p := &leasepb.RenewedBatch{
		LeaseUntilMs: make([]int64, n), ForgottenAtEpoch: make([]uint64, n),
		NowMs: make([]int64, n), RemainingMs: make([]int64, n), Changed: make([]bool, n),
	}
	for i := range outcomes {
		if outcomes[i].Err != nil {
			return nil
		}
		a := &outcomes[i].Result
		p.LeaseUntilMs[i], p.ForgottenAtEpoch[i] = a.Record.LeaseUntil.Millis(), a.Record.ForgottenAtEpoch
		p.NowMs[i], p.RemainingMs[i], p.Changed[i] = a.Now.Millis(), millisDown(a.Remaining), a.Changed
	}
	return p
}

// RenewalsFromProto is [OutcomesFromProto] for the response to reqs, which may be compact. A
// malformed compact response is an unknown outcome of the whole batch.
func RenewalsFromProto(response *leasepb.BatchRenewResponse, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	p, n := response.GetRenewed(), len(reqs)
	if p == nil {
		return OutcomesFromProto(response, n)
	}
	if len(p.LeaseUntilMs) != n || len(p.ForgottenAtEpoch) != n || len(p.NowMs) != n || len(p.RemainingMs) != n || len(p.Changed) != n {
		return nil, fmt.Errorf("the response is not for %d renewals: %w", n, lease.ErrOutcomeUnknown)
	}
	outcomes := make([]lease.Outcome, n)
	for i, r := range reqs {
		until, untilErr := instantFromProto("lease_until_ms", p.LeaseUntilMs[i])
		now, nowErr := instantFromProto("now_ms", p.NowMs[i])
		remaining, remainingErr := remainingFromProto(p.RemainingMs[i])
		if err := cmp.Or(untilErr, nowErr, remainingErr); err != nil {
			return nil, fmt.Errorf("%w: malformed response: %w", lease.ErrOutcomeUnknown, err)
		}
		outcomes[i].Result = lease.Result{
			Record: lease.Record{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, LeaseUntil: until, ForgottenAtEpoch: p.ForgottenAtEpoch[i]},
			Now:    now, Remaining: remaining, Changed: p.Changed[i],
		}
	}
	return outcomes, nil
}
