package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// clusterOperation names a ClusterService call in errors.
type clusterOperation string

func (o clusterOperation) String() string { return string(o) }

// catchUpTimeout is how long a backup waits for its node to reach the leader's index.
const catchUpTimeout = 10 * time.Second

// Backup implements leasepb.ClusterServiceServer. Any node serves it on its API port, from its own state, once
// it has caught up with the leader.
func (s *clusterServer) Backup(
	_ *leasepb.BackupRequest,
	stream grpc.ServerStreamingServer[leasepb.BackupResponse],
) error {
	ctx := stream.Context()
	// No interceptor checks the permissions of a stream, so the handler does. The authorizer is nil without a
	// policy.
	if s.authorizer != nil {
		client := clientOf(ctx)
		if err := s.authorizer.check(client, access.Requirement{Permission: access.Admin}); err != nil {
			return err
		}
		identity := s.authorizer.control.Policy().Identity(client)
		s.authorizer.log.Info("backup requested", "identity", hclog.Quote(identity))
	}
	if s.node.Backup == nil || s.mode == localOnly { // localOnly is the mode of the peer port
		return fmt.Errorf("backup: node %q does not serve backups on this port: %w", s.node.ID, lease.ErrUnavailable)
	}

	if err := s.node.catchUp(ctx); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	err := s.node.Backup(ctx, func(file io.Reader) error { return s.sendBackup(stream, file) })
	// An error without a lease code, such as a disk error, becomes UNAVAILABLE, unless the client has given up.
	if err != nil && lease.CodeOf(err) == "" && ctx.Err() == nil {
		return fmt.Errorf("backup: %w (%w)", lease.ErrUnavailable, err)
	}
	return err
}

// sendBackup streams file to the client in parts of [Limits.BackupPartBytes].
func (s *clusterServer) sendBackup(stream grpc.ServerStreamingServer[leasepb.BackupResponse], file io.Reader) error {
	part := make([]byte, s.node.Limits.withDefaults().BackupPartBytes)
	for {
		n, err := io.ReadFull(file, part)
		if n > 0 {
			if err := stream.Send(&leasepb.BackupResponse{Data: part[:n]}); err != nil {
				return err
			}
		}
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return nil
		case err != nil:
			return err
		}
	}
}

// catchUp returns when this node has applied everything that was acknowledged before the call.
func (n Config) catchUp(ctx context.Context) error {
	index, err := n.leaderIndex(ctx)
	if err != nil {
		return err
	}
	events := n.Backend().EventLog()
	if events == nil {
		return fmt.Errorf("node %q is starting: %w", n.ID, lease.ErrUnavailable)
	}
	laggingErr := fmt.Errorf("node %q is lagging, at index %d of %d: %w",
		n.ID, events.Head().Index, index, lease.ErrUnavailable)
	ctx, cancel := context.WithTimeoutCause(ctx, catchUpTimeout, laggingErr)
	defer cancel()
	return events.Await(ctx, index)
}

// Restore implements leasepb.ClusterServiceServer. A client restores a backup with a series of calls, each of
// which carries one step of the restore to the leader.
func (s *clusterServer) Restore(ctx context.Context, req *leasepb.RestoreRequest) (*leasepb.RestoreResponse, error) {
	return routeToLeader(ctx, s, clusterCall[*leasepb.RestoreRequest, *leasepb.RestoreResponse]{
		operation: clusterOperation("restore backup"),
		request:   req,
		remote:    leasepb.ClusterServiceClient.Restore,
		local: func(ctx context.Context) (*leasepb.RestoreResponse, error) {
			progress, err := s.node.Backend().Restore(ctx, req.GetStep())
			response := wire.ProgressToProto(progress)
			response.Leader = s.leader()
			return response, err
		},
	})
}
