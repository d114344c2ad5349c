package api

import (
	"cmp"
	"context"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/access"
)

// This file authorizes batches, in which each request is allowed or denied on its own. The [authorizer] removes
// the denied requests, and stores their errors in the context. The handler in batch.go serves the rest, and
// puts the errors back at their positions:
//
//	the client sends     a, b, c
//	the handler gets     a, c, and rejections{1: FORBIDDEN}
//	the client receives  the result of a, FORBIDDEN, the result of c

// batchRenew authorizes each renewal of a batch separately, and passes the allowed ones to handle.
func (a *authorizer) batchRenew(
	ctx context.Context,
	client access.Credentials,
	batch *leasepb.BatchRenewRequest,
	handle grpc.UnaryHandler,
) (any, error) {
	sizeErr := checkRenewals(batch)
	authenticationErr := a.check(client, access.Requirement{})
	if err := cmp.Or(sizeErr, authenticationErr); err != nil {
		return nil, err
	}
	allowed, rejected := filterAllowed(a, client, batch.GetRenewals())
	return handle(rejected.attachTo(ctx), &leasepb.BatchRenewRequest{Renewals: allowed})
}

// batchRelease authorizes each release of a batch separately, and passes the allowed ones to handle.
func (a *authorizer) batchRelease(
	ctx context.Context,
	client access.Credentials,
	batch *leasepb.BatchReleaseRequest,
	handle grpc.UnaryHandler,
) (any, error) {
	sizeErr := checkReleases(batch)
	authenticationErr := a.check(client, access.Requirement{})
	if err := cmp.Or(sizeErr, authenticationErr); err != nil {
		return nil, err
	}
	allowed, rejected := filterAllowed(a, client, batch.GetReleases())
	return handle(rejected.attachTo(ctx), &leasepb.BatchReleaseRequest{Releases: allowed})
}

// rejections holds the results of the denied requests of a batch, by index.
type rejections map[int]*leasepb.BatchResult

// filterAllowed splits a batch into allowed and denied requests. A denied request must not fail the
// others, because a holder renews unrelated leases in one batch.
func filterAllowed[R holdingRequest](
	a *authorizer,
	client access.Credentials,
	requests []R,
) (allowed []R, rejected rejections) {
	rejected = rejections{}
	for i, r := range requests {
		if err := a.check(client, requirementToHold(r)); err != nil {
			rejected[i] = failedResult(err)
		} else {
			allowed = append(allowed, r)
		}
	}
	return allowed, rejected
}

type rejectionsKey struct{}

// attachTo returns a context that carries r to the handler. The authorizer cannot merge r into the response
// itself, because an interceptor in between encodes a large response to bytes.
func (r rejections) attachTo(ctx context.Context) context.Context {
	if len(r) == 0 {
		return ctx
	}
	return context.WithValue(ctx, rejectionsKey{}, r)
}

// rejectionsOf returns the requests that the authorizer removed from the batch of ctx.
func rejectionsOf(ctx context.Context) rejections {
	r, _ := ctx.Value(rejectionsKey{}).(rejections)
	return r
}

// insertInto returns results with the rejections at their positions.
func (r rejections) insertInto(results []*leasepb.BatchResult) []*leasepb.BatchResult {
	if len(r) == 0 {
		return results
	}
	var all []*leasepb.BatchResult
	for i := range len(results) + len(r) {
		if rejection, ok := r[i]; ok {
			all = append(all, rejection)
			continue
		}
		all = append(all, results[0])
		results = results[1:]
	}
	return all
}
