package client

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Waiters returns a page of a key's wait queue; see [lease.WaitersPage]. It is a snapshot for
// monitoring, and does not predict the next owner: any waiter may leave.
func (c *Client) Waiters(ctx context.Context, req lease.WaitersRequest) (lease.WaitersPage, error) {
	p, err := wire.WaitersToProto(req)
	if err != nil {
		return lease.WaitersPage{}, err
	}
	r := &rpc[*leasepb.WaitersResponse]{
		operation: wire.OperationName{Name: "waiters", Key: req.Key},
		do:        method(service.Waiters, p),
	}
	resp, err := read(ctx, c, lease.Linearizable, r)
	if err != nil {
		return lease.WaitersPage{}, err
	}
	page, err := wire.WaitersPageFromProto(resp)
	return page, r.malformed(err)
}
