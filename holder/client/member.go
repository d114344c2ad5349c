package client

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// ChangeMember applies one membership change and retries until it is committed. It is idempotent. A
// [*lease.MemberError] explains why a change is not possible. If ctx ends, the error is
// [lease.ErrOutcomeUnknown] if the change may have been applied, and [lease.ErrUnavailable]
// otherwise.
func (c *Client) ChangeMember(ctx context.Context, change lease.MemberChange) error {
	// The node to remove may be the only endpoint, and may exit before it responds. So first learn the
	// addresses of the others, for the retry.
	if change.Action == lease.MemberRemove {
		if err := c.conns.refreshMembersNow(ctx); retry.Unserved(err) {
			return fmt.Errorf("%s: %w", change, err)
		}
	}

	do := func(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.ChangeMemberResponse, error) {
		return leasepb.NewClusterServiceClient(conn).ChangeMember(ctx, wire.MemberChangeToProto(change))
	}
	_, err := administer(ctx, c.conns, do)
	switch {
	case retry.Unserved(err) && !IsServerError(err): // a node names the change itself
		return fmt.Errorf("%s: %w", change, err)
	case err == nil && change.Action == lease.MemberRemove:
		c.conns.noteRemoved(change.ID)
	}
	return err
}

// Settings returns the cluster settings by name.
func (c *Client) Settings(ctx context.Context) (map[string]uint64, error) {
	do := func(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.SettingsResponse, error) {
		return leasepb.NewClusterServiceClient(conn).GetSettings(ctx, &leasepb.GetSettingsRequest{})
	}
	p, err := readAny(ctx, c.conns, do)
	return p.GetSettings(), err
}

// ChangeSettings updates the given cluster settings, retrying until it succeeds, and returns all
// settings. An unknown name or invalid value is an [*lease.InvalidError]. If ctx ends, the errors
// are those of [Client.ChangeMember].
func (c *Client) ChangeSettings(ctx context.Context, changes map[string]uint64) (map[string]uint64, error) {
	do := func(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.SettingsResponse, error) {
		req := &leasepb.ChangeSettingsRequest{Settings: changes}
		return leasepb.NewClusterServiceClient(conn).ChangeSettings(ctx, req)
	}
	p, err := administer(ctx, c.conns, do)
	return p.GetSettings(), err
}
