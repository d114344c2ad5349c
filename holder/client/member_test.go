package client_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// The first attempt of an administrative change fails in one way, and all retries in another. If the first attempt may
// have been applied, the error must say so, whatever the retries report.
//
// A fake node's fault function intercepts each call, and gets its number, from 1.
func TestAdminRetriesPreserveUnknownOutcome(t *testing.T) {
	changes := map[string]func(context.Context, *client.Client) error{
		"members": func(ctx context.Context, c *client.Client) error {
			return c.ChangeMember(ctx, lease.MemberChange{Action: lease.MemberDemote, ID: "n3"})
		},
		"settings": func(ctx context.Context, c *client.Client) error {
			_, err := c.ChangeSettings(ctx, map[string]uint64{"max-keys": 7})
			return err
		},
		"restore": func(ctx context.Context, c *client.Client) error {
			_, err := c.Restore(ctx, []byte("step"))
			return err
		},
	}
	unavailable := wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
	unknown := wire.StatusOf(lease.ErrOutcomeUnknown, wire.Leader{}).Err()
	for name, test := range map[string]struct {
		first, later error
		want         lease.Code
	}{
		"never applied":           {unavailable, unavailable, lease.CodeUnavailable},
		"response lost":           {errReset, unavailable, lease.CodeOutcomeUnknown},
		"unknown":                 {unknown, unavailable, lease.CodeOutcomeUnknown},
		"unknown, then exhausted": {unknown, wire.StatusOf(&lease.ExhaustedError{}, wire.Leader{}).Err(), lease.CodeOutcomeUnknown},
		"unknown, then applied":   {unknown, nil, ""},
	} {
		for what, change := range changes {
			t.Run(name+"/"+what, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					nodes, c := startInBubble(t, 1, nil)
					nodes[0].set(func() {
						nodes[0].fault = func(_ context.Context, call int, _ serveCall) (any, error) {
							if call == 1 {
								return nil, test.first
							}
							return &emptypb.Empty{}, test.later
						}
					})
					if err := change(timeoutContext(t, 10*time.Second), c); lease.CodeOf(err) != test.want {
						t.Errorf("got %v, want %q", err, test.want)
					}
				})
			})
		}
	}
}

func TestMemberChangeIsNamedOnceInItsError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		change := lease.MemberChange{Action: lease.MemberTransfer, ID: "b"}
		nodes, c := startInBubble(t, 1, nil)
		nodes[0].set(func() {
			nodes[0].fault = func(context.Context, int, serveCall) (any, error) {
				return nil, wire.StatusOf(fmt.Errorf("%s: %w", change, lease.ErrUnavailable), wire.Leader{}).Err()
			}
		})
		err := c.ChangeMember(timeoutContext(t, time.Second), change)
		require.Equal(t, 1, strings.Count(err.Error(), change.String()), err)
	})
}

// The address of a removed node is still a configured endpoint, at which another node may start.
func TestClientTriesRemovedNodeLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 2, nil)
		nodes[0].set(func() {
			nodes[0].fault = func(context.Context, int, serveCall) (any, error) { return &leasepb.ChangeMemberResponse{}, nil }
		})
		require.NoError(t, c.ChangeMember(timeoutContext(t, long), lease.MemberChange{Action: lease.MemberRemove, ID: "a"}), "remove")
		status, err := c.Status(timeoutContext(t, long))
		if err != nil || status.Members[0].ID != "b" {
			t.Errorf("Status = %+v, %v, want a response from b", status, err)
		}

		nodes[1].server.Stop()
		status, err = c.Status(timeoutContext(t, long))
		require.NoError(t, err)
		require.Equal(t, "a", status.Members[0].ID)
	})
}
