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

// ChangeMember has the cluster make one change of its members, and returns when it is
// committed. It tries again until then: a change that was made is found done. A
// [*lease.MemberError] says what has to be done first. If ctx ends, the error is
// [lease.ErrOutcomeUnknown] if a try may have made the change, and else [lease.ErrUnavailable].
func (c *Client) ChangeMember(ctx context.Context, change lease.MemberChange) error {
	// The removed node may be the last one at an endpoint, and stop before it has answered.
	if change.Action == lease.MemberRemove {
		if err := c.conns.learnMembersNow(ctx); retry.Unserved(err) {
			return fmt.Errorf("%s: %w", change, err)
		}
	}
	_, err := administer(ctx, c.conns, func(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.ChangeMemberResponse, error) {
		return leasepb.NewClusterServiceClient(conn).ChangeMember(ctx, wire.MemberChangeToProto(change))
	})
	switch {
	case retry.Unserved(err):
		return fmt.Errorf("%s: %w", change, err)
	case err == nil && change.Action == lease.MemberRemove:
		c.conns.forgetMember(change.ID)
	}
	return err
}

// Settings returns the settings of the cluster by their names, as docs/operations/deployment.md has them.
func (c *Client) Settings(ctx context.Context) (map[string]uint64, error) {
	p, err := readAny(ctx, c.conns, func(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.SettingsResponse, error) {
		return leasepb.NewClusterServiceClient(conn).GetSettings(ctx, &leasepb.GetSettingsRequest{})
	})
	return p.GetSettings(), err
}

// ChangeSettings changes settings of the cluster, tries again until that is done, and returns
// all settings. An [*lease.InvalidError] names what cannot be. If ctx ends, the errors are those
// of [Client.ChangeMember].
func (c *Client) ChangeSettings(ctx context.Context, changes map[string]uint64) (map[string]uint64, error) {
	p, err := administer(ctx, c.conns, func(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.SettingsResponse, error) {
		return leasepb.NewClusterServiceClient(conn).ChangeSettings(ctx, &leasepb.ChangeSettingsRequest{Settings: changes})
	})
	return p.GetSettings(), err
}
