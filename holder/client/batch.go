package client

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// In a batch, one invalid request must not fail the others. So the client records its validation error in a slice
// called invalid, and sends an empty placeholder instead, which keeps the indexes of requests and outcomes aligned.

// BatchRenew implements [lease.Store]. It retries only if the whole call fails; the caller handles
// failures of individual renewals.
func (c *Client) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	p := &leasepb.BatchRenewRequest{Renewals: make([]*leasepb.RenewRequest, len(reqs))}
	invalid := make([]error, len(reqs))
	for i, req := range reqs {
		p.Renewals[i], invalid[i] = wire.RenewToProto(req)
		if invalid[i] != nil {
			p.Renewals[i] = &leasepb.RenewRequest{} // a placeholder
		}
	}

	return mutateBatch(ctx, c, &rpc[*leasepb.BatchResponse]{
		operation: wire.BatchOperation{Name: "renew", Leases: len(reqs)},
		do:        method(service.BatchRenew, p),
		renewals:  reqs,
		class:     batchRenewCall,
		renews:    true,
		onAttempt: func(err error) {
			for _, req := range reqs {
				if req.OnAttempt != nil {
					req.OnAttempt(err)
				}
			}
		},
	}, invalid)
}

// BatchRelease implements [lease.Store]. It is retried like BatchRenew.
func (c *Client) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	p := &leasepb.BatchReleaseRequest{Releases: make([]*leasepb.ReleaseRequest, len(reqs))}
	invalid := make([]error, len(reqs))
	for i, req := range reqs {
		p.Releases[i] = wire.ReleaseToProto(req)
		invalid[i] = protocol.ValidateReleaseInBatch(req)
		if invalid[i] != nil {
			p.Releases[i] = &leasepb.ReleaseRequest{} // a placeholder
		}
	}
	return mutateBatch(ctx, c, &rpc[*leasepb.BatchResponse]{
		operation: wire.BatchOperation{Name: "release", Leases: len(reqs)},
		do:        method(service.BatchRelease, p),
	}, invalid)
}

// mutateBatch sends the batch that r describes, with retries, and returns an outcome for each of its mutations. If
// invalid[i] is not nil, mutation i is a placeholder, and its outcome is that error.
func mutateBatch(
	ctx context.Context, c *Client, r *rpc[*leasepb.BatchResponse], invalid []error,
) ([]lease.Outcome, error) {
	r.effect = wire.Mutates
	reply, err := callTimed(ctx, c.conns, r)
	if err != nil {
		return nil, err
	}
	outcomes, err := wire.OutcomesFromProto(reply.resp, len(invalid))
	for i := range outcomes {
		o := &outcomes[i]
		switch {
		case invalid[i] != nil:
			*o = lease.Outcome{Err: invalid[i]}
		case o.Err != nil:
			// If another attempt of the batch got no response, it may have applied this mutation. The outcome then
			// stays unknown, unless this error settles it.
			o.Err = protocol.KeepUnknown(r.unknownErr, o.Err)
		case r.class == batchRenewCall: // the renewed lease counts from when the successful attempt was sent
			o.Result.SentAt = reply.renewalsSentAt[i]
		}
	}
	return outcomes, err
}
