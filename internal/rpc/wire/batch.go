package wire

import (
	"fmt"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// OutcomesFromProto returns the outcomes of a BatchRenew or BatchRelease of n requests, in
// order. A malformed result is an unknown outcome; a wrong number of results is an error for
// the whole batch.
func OutcomesFromProto(p *leasepb.BatchResponse, n int) ([]lease.Outcome, error) {
	if got := len(p.GetResults()); got != n {
		return nil, fmt.Errorf("%d results for %d requests: %w", got, n, lease.ErrOutcomeUnknown)
	}
	outcomes := make([]lease.Outcome, n)
	for i, result := range p.GetResults() {
		switch r := result.GetResult().(type) {
		case *leasepb.BatchResult_Lease:
			converted, err := resultFromProto(r.Lease, result)
			if err != nil {
				err = fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, err)
			}
			outcomes[i] = lease.Outcome{Result: converted, Err: err}
		case *leasepb.BatchResult_Error:
			outcomes[i].Err = FailureFromProto(r.Error, Mutates)
		default:
			outcomes[i].Err = fmt.Errorf("the request has no result: %w", lease.ErrOutcomeUnknown)
		}
	}
	return outcomes, nil
}

// BatchResultToProto is [MutationResultToProto] for a mutation in a batch.
func BatchResultToProto(a lease.Result) *leasepb.BatchResult {
	return &leasepb.BatchResult{
		Result:  &leasepb.BatchResult_Lease{Lease: leaseToProto(a.Record, millisDown(a.Remaining))},
		NowMs:   float64(a.Now.Millis()),
		Changed: a.Changed,
	}
}
