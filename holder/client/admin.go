package client

import (
	"context"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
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
	}, nil)
}

// Retire deletes the records of unused keys and returns one outcome per key; see
// [lease.RetireRequest]. A key without a record succeeds with Changed false. A key in use fails
// with a [*lease.HeldError] or a [*lease.InUseError]. It is safe to retry.
func (c *Client) Retire(ctx context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	p := wire.RetireToProto(req)
	invalid := make([]error, len(req.Keys))
	for i, key := range req.Keys {
		invalid[i] = lease.ValidateKey(key)
	}
	return mutateBatch(ctx, c, &rpc[*leasepb.BatchResponse]{
		operation: wire.BatchOperation{Name: "retire", Leases: len(req.Keys)},
		do:        method(service.Retire, p),
	}, invalid)
}

// Backup writes a backup of the cluster to w, in the format that "leasenode backup restore" reads.
// It uses the first available node that is not busy with another backup. If it fails, discard the
// output.
func (c *Client) Backup(ctx context.Context, w io.Writer) error {
	var failures lastError // keeps the most informative error, for when ctx ends
	for round := 0; ; round++ {
		for _, addr := range c.conns.addresses() {
			started, err := c.backupFrom(ctx, addr, w, &failures)
			busy := lease.CodeOf(err) == lease.CodeExhausted // with another backup
			tryAnother := busy || errors.Is(err, lease.ErrUnavailable)
			if err == nil {
				return nil
			}
			if started || !tryAnother { // once w has part of a backup, another node cannot continue it
				return err
			}

			// Stop if no address is worth a retry, as when all belong to another cluster.
			failures.noteFutility(c.conns, addr, err)
			if failures.allFutile(c.conns) {
				return err
			}
		}
		if !retry.Wait(ctx, round) {
			return retry.GiveUp(ctx, failures.err, nil)
		}
	}
}

// backupFrom writes the backup of the node at addr, and reports whether it has begun to write. If the node fails, it
// passes two errors to failures.add(): the raw one, which shows whether the node itself has responded, and the one to
// return to the user.
func (c *Client) backupFrom(
	ctx context.Context, addr string, w io.Writer, failures *lastError,
) (started bool, err error) {
	conn, err := c.conns.longConn(addr) // a connection that renewals do not share
	if err != nil {
		failures.add(ctx, err, err)
		return false, err
	}
	defer c.conns.releaseLongConn(conn)

	ctx, cancel := context.WithCancel(c.conns.traced(ctx))
	defer cancel()
	connected := c.conns.connectsSoon(ctx, conn)
	if !connected { // gRPC keeps connecting, so this node may be ready in the next round
		err := fmt.Errorf("backup from %s: %w", addr, wire.FromCall(errOverdue, wire.Reads))
		failures.add(ctx, errOverdue, err)
		return false, err
	}

	stream, err := leasepb.NewClusterServiceClient(c.conns.pinned(conn)).Backup(ctx, &leasepb.BackupRequest{})
	for err == nil {
		var part *leasepb.BackupResponse
		part, err = stream.Recv()
		if err == nil {
			started = true
			if _, err := w.Write(part.GetData()); err != nil {
				return true, fmt.Errorf("write the backup: %w", err)
			}
		}
	}

	if errors.Is(err, io.EOF) {
		return true, nil
	}
	c.conns.retire(conn) // later calls use a new connection
	explained := fmt.Errorf("backup from %s: %w", addr, wire.FromCall(err, wire.Reads))
	failures.add(ctx, err, explained)
	return started, explained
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
