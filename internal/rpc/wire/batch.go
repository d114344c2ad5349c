package wire

import (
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
