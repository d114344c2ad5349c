package client

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Waiters returns who waits for a key, in the order in which they will get it: see
// [lease.WaitersPage]. It is a snapshot of the leader's memory, for people and dashboards. The
// first waiter may leave a moment later.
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
