package api

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// refusals are the results of those requests of a batch that are not allowed, by position.
type refusals map[int]*leasepb.MutationResult

// allowedOf returns the requests of a batch that are allowed. One that is not must not stop the
// others: a holder renews all its leases with one batch.
func allowedOf[R holdingRequest](ctx context.Context, a *authorizer, client access.Credentials, requests []R) (allowed []R, refused refusals) {
	client, refused = a.control.Policy().Resolve(client), refusals{}
	for i, r := range requests {
		if err := a.check(client, holding(r)); err != nil {
			a.recent.record(ctx, r, lease.CodeOf(err))
			refused[i] = failed(err)
		} else {
			allowed = append(allowed, r)
		}
	}
	return allowed, refused
}

type refusalsKey struct{}

// attachTo returns the context for the allowed rest of the batch. Its handler has to insert the
// refusals: a large answer is encoded before it comes back to the authorizer.
func (r refusals) attachTo(ctx context.Context) context.Context {
	if len(r) == 0 {
		return ctx
	}
	return context.WithValue(ctx, refusalsKey{}, r)
}

// refusalsOf returns what the authorizer has taken out of the batch of ctx.
func refusalsOf(ctx context.Context) refusals {
	r, _ := ctx.Value(refusalsKey{}).(refusals)
	return r
}

// insertInto returns results with the refusals at their positions.
func (r refusals) insertInto(results []*leasepb.MutationResult) []*leasepb.MutationResult {
	if len(r) == 0 {
		return results
	}
	var all []*leasepb.MutationResult
	for i := range len(results) + len(r) {
		if refusal, ok := r[i]; ok {
			all = append(all, refusal)
			continue
		}
		all, results = append(all, results[0]), results[1:]
	}
	return all
}
