package client

import (
	"context"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Evict revokes a lease; see [lease.EvictRequest]. It is safe to retry. Besides the errors of
// [lease.Store], it returns a [*lease.LostError] if the key's latest lease has a different epoch.
func (c *Client) Evict(ctx context.Context, req lease.EvictRequest) (lease.Result, error) {
	// Validate the request by decoding it as a node would.
	p := wire.EvictToProto(req)
	if _, err := wire.EvictFromProto(p); err != nil {
		return lease.Result{}, err
	}
	return mutate(ctx, c, &rpc[*leasepb.Result]{
		operation: operationOf(lease.OpEvict, req.Key),
		do:        method(service.Evict, p),
	})
}

// Retire deletes the records of unused keys and returns one outcome per key; see
// [lease.RetireRequest]. A key without a record succeeds with Changed false. A key in use fails
// with a [*lease.HeldError] or a [*lease.InUseError]. It is safe to retry.
func (c *Client) Retire(ctx context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	p := wire.RetireToProto(req)
	invalid := make([]error, len(req.Keys))
	for i, key := range req.Keys {
		invalid[i] = protocol.ValidateKey(key)
	}
	return mutateBatch(ctx, c, &rpc[*leasepb.BatchResponse]{
		operation: wire.BatchOperation{Name: "retire", Leases: len(req.Keys)},
		do:        method(service.Retire, p),
	}, invalid)
}

// Restore applies one step of a restore from a backup and returns the progress. It is a low-level
// call for "leasenode backup restore"; package fsm encodes the steps.
//
// It returns a [*lease.RestoreError] if the cluster cannot be restored, and [lease.ErrUnavailable]
// or [lease.ErrOutcomeUnknown] if ctx ends first. It is safe to retry.
func (c *Client) Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error) {
	do := func(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.RestoreResponse, error) {
		return leasepb.NewClusterServiceClient(conn).Restore(ctx, &leasepb.RestoreRequest{Step: step})
	}
	p, err := administer(ctx, c.conns, do)
	if err != nil {
		return lease.RestoreProgress{}, err
	}
	return wire.ProgressFromProto(p)
}
