package api

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// rejections are the results of those requests of a batch that are not allowed, by position.
type rejections map[int]*leasepb.MutationResult

// allowedOf returns the requests of a batch that are allowed. One that is not must not stop the
// others: a holder renews all its leases with one batch.
func allowedOf[R holdingRequest](ctx context.Context, a *authorizer, client access.Credentials, requests []R) (allowed []R, rejected rejections) {
	client, rejected = a.control.Policy().Resolve(client), rejections{}
	for i, r := range requests {
		if err := a.check(client, holding(r)); err != nil {
			a.recent.record(ctx, r, lease.CodeOf(err))
			rejected[i] = failed(err)
		} else {
			allowed = append(allowed, r)
		}
	}
	return allowed, rejected
}

type rejectionsKey struct{}

// attachTo returns the context for the allowed rest of the batch. Its handler has to insert the
// rejections: a large answer is encoded before it comes back to the authorizer.
func (r rejections) attachTo(ctx context.Context) context.Context {
	if len(r) == 0 {
		return ctx
	}
	return context.WithValue(ctx, rejectionsKey{}, r)
}

// rejectionsOf returns what the authorizer has taken out of the batch of ctx.
func rejectionsOf(ctx context.Context) rejections {
	r, _ := ctx.Value(rejectionsKey{}).(rejections)
	return r
}

// insertInto returns results with the rejections at their positions.
func (r rejections) insertInto(results []*leasepb.MutationResult) []*leasepb.MutationResult {
	if len(r) == 0 {
		return results
	}
	var all []*leasepb.MutationResult
	for i := range len(results) + len(r) {
		if rejection, ok := r[i]; ok {
			all = append(all, rejection)
			continue
		}
		all, results = append(all, results[0]), results[1:]
	}
	return all
}
