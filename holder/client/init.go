package client

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Init bootstraps a cluster as req describes, unless req.DryRun is set, and returns when the node
// at each endpoint belongs to it. It is safe to retry. On nodes that have lost their data, the new
// cluster reuses the old one's epochs unless req.EpochFloor is above them.
//
// It first waits for every endpoint. If they are not all initial or current members of the same
// cluster, or if that cluster exists and does not match req, it changes nothing and returns a
// [*lease.InitError]. If ctx ends, the errors are those of [Client.ChangeMember].
func (c *Client) Init(ctx context.Context, req lease.InitRequest) (lease.InitResult, error) {
	var result lease.InitResult
	endpoints := c.conns.endpoints

	// Check every node with a dry run before changing any.
	for i, addr := range endpoints {
		p, err := c.initAt(ctx, addr, wire.Reads, &leasepb.InitRequest{
			EpochFloor:   req.EpochFloor,
			AwaitRestore: req.AwaitRestore,
			DryRun:       true,
			ExpectedId:   cmp.Or(req.ExpectedID, c.conns.pin.current().id),

			AnyExistingFloor: req.AnyExistingFloor,
		})
		if err != nil {
			return lease.InitResult{}, err
		}
		if i > 0 && p.GetId() != result.ClusterID {
			problem := fmt.Sprintf("the nodes at %s and %s belong to different clusters, %s and %s: "+
				"check the endpoints, and replace a member that has lost its data",
				endpoints[0], addr, result.ClusterID, p.GetId())
			return lease.InitResult{}, &lease.InitError{Problem: problem}
		}
		result = lease.InitResult{
			ClusterID:  p.GetId(),
			Existed:    result.Existed || p.GetExisted(),
			EpochFloor: floorOf(p, req),
		}
	}

	if req.DryRun {
		return result, nil
	}
	for i, addr := range endpoints {
		p, err := c.initAt(ctx, addr, wire.Mutates, &leasepb.InitRequest{
			EpochFloor:   req.EpochFloor,
			AwaitRestore: req.AwaitRestore,
			ExpectedId:   result.ClusterID,

			AnyExistingFloor: req.AnyExistingFloor,
		})
		// Once the first node is initialized, an error must not claim that nothing was changed.
		if err != nil && i > 0 {
			unknownErr := fmt.Errorf("cluster %s is initialized, but %s has not confirmed it: %w",
				result.ClusterID, addr, lease.ErrOutcomeUnknown)
			err = protocol.KeepUnknown(unknownErr, err)
		}
		if err != nil {
			return lease.InitResult{}, err
		}
		result.EpochFloor = floorOf(p, req) // a concurrent request may have won since the dry run
	}
	return result, nil
}

// floorOf returns the cluster's epoch floor. A node that does not report it accepts only that of req.
func floorOf(p *leasepb.InitResponse, req lease.InitRequest) uint64 {
	if p.EpochFloor == nil {
		return req.EpochFloor
	}
	return p.GetEpochFloor()
}

// initAt sends req to the node at addr, and retries only there.
func (c *Client) initAt(
	ctx context.Context, addr string, effect wire.Effect, req *leasepb.InitRequest,
) (*leasepb.InitResponse, error) {
	do := func(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.InitResponse, error) {
		// Requests are normally "pinned": they name the client's cluster, and other nodes reject them. An
		// uninitialized node has no cluster yet, so bypass that check. req.ExpectedId takes its place.
		if pinned, ok := conn.(pinnedConn); ok {
			conn = pinned.conn
		}
		return leasepb.NewClusterServiceClient(conn).Init(ctx, req)
	}
	return call(ctx, c.conns, &rpc[*leasepb.InitResponse]{
		effect:  effect,
		targets: func() []string { return []string{addr} },
		do:      do,
	})
}
