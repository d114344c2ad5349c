package api_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

func TestParkedPollReturnsClusterID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		leader.locked(func() {
			leader.wait = func(ctx context.Context, _ protocol.Poll) (lease.Result, error) {
				flow.Park(ctx)
				return lease.Result{}, nil
			}
		})
		poll := &leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 4000, RequestId: "r", WaitMs: 900}
		for _, n := range []*testNode{leader, follower} {
			var header metadata.MD
			_, err := n.leases.Acquire(testContext(t), poll, grpc.Header(&header))
			require.NoError(t, err)
			require.Equal(t, n.ClusterID(), wire.ClusterIDOf(header), n.id)
		}
	})
}

// Forwarding preserves the wait of a poll and the successor of a release.
func TestWaitsAreForwarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		var polls []protocol.Poll
		var to []string
		leader.locked(func() {
			leader.wait = func(_ context.Context, p protocol.Poll) (lease.Result, error) {
				polls = append(polls, p)
				return lease.Result{}, &lease.HeldError{
					Record:        lease.Record{Key: "k", Owner: "first", Epoch: 3},
					Remaining:     time.Second,
					QueuePosition: 7,
				}
			}
			leader.releaseTo = func(_ context.Context, m protocol.Mutation, owner string) (lease.Result, error) {
				to = append(to, owner)
				return lease.Result{Record: lease.Record{Key: m.Key, Owner: m.Owner, Epoch: m.Epoch}, Changed: true}, nil
			}
		})

		for _, n := range []*testNode{leader, follower} {
			_, err := n.leases.Acquire(testContext(t), &leasepb.AcquireRequest{
				Key:       "k",
				Owner:     "o",
				TtlMs:     4000,
				RequestId: "r",
				WaitMs:    900,
				WaitedMs:  100,
			})

			held, ok := wire.FromCall(err, wire.Mutates).(*lease.HeldError)
			if !ok || held.QueuePosition != 7 || held.Record.Owner != "first" {
				t.Errorf("Acquire at %s = %v, want held by first with queue position 7", n.id, err)
			}

			if _, err := n.leases.Release(testContext(t), &leasepb.ReleaseRequest{Key: "k", Owner: "o", Epoch: 3, To: "next"}); err != nil {
				t.Errorf("Release at %s: %v", n.id, err)
			}
		}

		if len(polls) != 2 || polls[1].Wait != 900*time.Millisecond || polls[1].Waited != 100*time.Millisecond ||
			polls[1].Mutation.RequestID != "r" {
			t.Errorf("polls on the leader = %+v, want 2 with the request's ID and wait times", polls)
		}
		if len(to) != 2 || to[1] != "next" {
			t.Errorf("successors = %q, want next twice", to)
		}

		rejection := lease.NotWaitingError{Key: "k", Owner: "next"}
		leader.locked(func() {
			leader.releaseTo = func(context.Context, protocol.Mutation, string) (lease.Result, error) {
				return lease.Result{}, &rejection
			}
		})

		for _, n := range []*testNode{leader, follower} {
			_, err := n.leases.Release(testContext(t), &leasepb.ReleaseRequest{Key: "k", Owner: "o", Epoch: 3, To: "next"})
			if got, ok := wire.FromCall(err, wire.Mutates).(*lease.NotWaitingError); !ok || *got != rejection {
				t.Errorf("Release at %s = %v, want %+v", n.id, err, rejection)
			}
		}
	})
}

// A revocation cancels a waiting acquire. The client may retry with a newer token. But if the key was granted just
// before, the client must learn that.
func TestRevocationEndsWaitUnlessGranted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for granted, want := range map[bool]lease.Code{false: lease.CodeUnavailable, true: ""} {
			ctx, n := startWithPolicy(t)
			n.locked(func() {
				n.wait = func(ctx context.Context, _ protocol.Poll) (lease.Result, error) {
					n.access.Replace(&access.Policy{})
					if ctx.Err() != nil && !granted {
						return lease.Result{}, lease.ErrUnavailable
					}
					return lease.Result{}, nil
				}
			})
			poll := &leasepb.AcquireRequest{Key: "orders/1", Owner: "o", TtlMs: 10000, WaitMs: 1000, RequestId: "r"}
			_, err := leasepb.NewLeaseServiceClient(n.public).Acquire(ctx, poll)
			require.Equal(t, want, lease.CodeOf(wire.FromCall(err, wire.Mutates)), "granted: %t", granted)
		}
	})
}

// revokingConn revokes all permissions as soon as an acquire has its response.
type revokingConn struct {
	grpc.ClientConnInterface
	control *access.Control
}

func (c revokingConn) Invoke(
	ctx context.Context,
	method string,
	request, response any,
	options ...grpc.CallOption,
) error {
	if method == leasepb.LeaseService_Acquire_FullMethodName {
		defer c.control.Replace(&access.Policy{})
	}
	return c.ClientConnInterface.Invoke(ctx, method, request, response, options...)
}

// A waiting acquire ends with an unknown outcome just as its client loses all permissions. The key may have
// been granted, so the client must not be told that it was denied.
func TestRevocationKeepsAForwardedOutcomeUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := startLeader(t)
		leader.locked(func() {
			leader.wait = func(context.Context, protocol.Poll) (lease.Result, error) {
				return lease.Result{}, lease.ErrOutcomeUnknown
			}
		})

		follower := startWith(t, "n2", func(f *fakeNode, n *api.Config) {
			n.Access = tokenPolicy(t)
			f.leader, f.peers["n1"] = api.Leader{ID: "n1"}, revokingConn{leader.peer, n.Access}
		})

		awaitReady(t, follower)
		ctx := metadata.AppendToOutgoingContext(testContext(t), "authorization", "Bearer bob")
		_, err := leasepb.NewLeaseServiceClient(follower.public).Acquire(
			ctx,
			&leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 10000, WaitMs: 1000, RequestId: "r"},
		)
		require.ErrorIs(t, wire.FromCall(err, wire.Mutates), lease.ErrOutcomeUnknown)
	})
}
