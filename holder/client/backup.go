package client

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Backup writes a backup of the cluster to w, in the format that "leasenode backup restore" reads.
// It uses the first available node that is not busy with another backup. If it fails, discard the
// output.
func (c *Client) Backup(ctx context.Context, w io.Writer) error {
	var failures lastError // keeps the most informative error, for when ctx ends
	p := payment{priority: retry.Normal}
	for {
		for _, addr := range c.conns.reachable() {
			result := c.backupFrom(ctx, addr, p, w)
			if !result.canTryAnotherNode() {
				return result.err
			}
			failures.add(ctx, result.grpcErr, result.err)

			// Stop if no address is worth a retry, as when all belong to another cluster.
			failures.noteIfDeadEnd(c.conns, addr, result.err)
			if failures.onlyDeadEnds(c.conns) {
				return result.err
			}
			p.paid = c.conns.budget.Take(ctx, p.priority)
			if ctx.Err() != nil {
				return retry.GiveUp(ctx, failures.err, nil)
			}
		}
	}
}

// backupResult is the result of requesting a backup from one node.
type backupResult struct {
	err     error // for the caller; nil if the backup is complete
	grpcErr error // the cause of err, if the node or the connection has failed
	started bool  // the output has part of a backup, which another node cannot continue
}

func backupFailure(addr string, grpcErr error) backupResult {
	err := fmt.Errorf("backup from %s: %w", addr, wire.FromCall(grpcErr, wire.Reads))
	return backupResult{err: err, grpcErr: grpcErr}
}

func (r backupResult) canTryAnotherNode() bool {
	busy := lease.CodeOf(r.err) == lease.CodeExhausted // with another backup
	return !r.started && !errors.Is(r.err, retry.ErrClientClosed) && (busy || errors.Is(r.err, lease.ErrUnavailable))
}

// backupFrom writes the backup of the node at addr to w.
func (c *Client) backupFrom(ctx context.Context, addr string, p payment, w io.Writer) backupResult {
	conn, err := c.conns.useLong(addr, p)
	if err != nil {
		return backupResult{err: err, grpcErr: err}
	}
	defer c.conns.release(conn)

	ctx, cancel := context.WithCancel(c.conns.traced(ctx))
	defer cancel()
	dialEnded := c.conns.awaitDialBriefly(ctx, conn.link)
	if !dialEnded { // gRPC keeps connecting, so this node may be ready in the next round
		return backupFailure(addr, errOverdue)
	}

	result := c.copyBackup(ctx, conn, w)
	if result.grpcErr != nil {
		c.conns.markFailing(conn.link)
	}
	return result
}

// copyBackup requests a backup on conn, and copies its parts to w.
func (c *Client) copyBackup(ctx context.Context, conn use, w io.Writer) backupResult {
	started := false
	stream, grpcErr := leasepb.NewClusterServiceClient(c.conns.pinned(conn.via)).Backup(ctx, &leasepb.BackupRequest{})
	for grpcErr == nil {
		var part *leasepb.BackupResponse
		part, grpcErr = stream.Recv()
		if grpcErr != nil {
			break
		}
		started = true
		if _, err := w.Write(part.GetData()); err != nil {
			return backupResult{err: fmt.Errorf("write the backup: %w", err), started: true}
		}
	}

	if errors.Is(grpcErr, io.EOF) {
		return backupResult{started: true}
	}
	result := backupFailure(conn.addr, grpcErr)
	result.started = started
	return result
}
