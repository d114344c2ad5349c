package api_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// bob has a quota of one request per second. Releases are exempt from it, but he must not be able to flood the log with
// releases that fail. So each failure puts him "in debt" for one more second. While he is in debt, the leader looks up
// the lease of each release first, and counts the release against his rate if it cannot succeed.
//
// Here every release that is proposed fails, in one of three ways.
func TestQuotaDebt(t *testing.T) {
	for name, outcome := range map[string]protocol.Outcome{
		"lost":      {Err: &lease.LostError{}},
		"unknown":   {Err: lease.ErrOutcomeUnknown},
		"unchanged": {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startWithTokens(t)
				n.locked(func() {
					n.records = []lease.Record{
						{Key: "ended", Owner: "o", Epoch: 1},
						{Key: "held", Owner: "o", Epoch: 1, LeaseUntil: n.now.Add(time.Hour)},
					}
					n.propose = func(_ context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
						return slices.Repeat([]protocol.Outcome{outcome}, len(ms)), nil
					}
				})
				client, _ := n.client()
				ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer bob")
				// wantProposed sends ten identical releases, and checks how many are proposed.
				wantProposed := func(want int, key string, epoch uint64) {
					t.Helper()
					releases := slices.Repeat([]*leasepb.ReleaseRequest{{Key: key, Owner: "o", Epoch: epoch}}, 10)
					_, err := client.BatchRelease(ctx, &leasepb.BatchReleaseRequest{Releases: releases})
					n.locked(func() {
						if len(n.proposed) != want {
							t.Errorf("release %s at epoch %d: proposed %d (%v), want %d",
								key, epoch, len(n.proposed), err, want)
						}
						n.proposed = nil
					})
				}

				// Without a debt, all ten are proposed. They fail, so bob is now in debt.
				wantProposed(10, "absent", 1)

				// Releases that cannot succeed now count against his rate, which allows one.
				wantProposed(1, "absent", 1)
				wantProposed(0, "ended", 1) // the lease has expired
				wantProposed(0, "held", 2)  // the epoch is wrong

				// The release of a valid lease stays exempt.
				wantProposed(10, "held", 1)

				// A release that hands the key to a waiter counts too, here because the owner is wrong.
				_, err := client.Release(ctx, &leasepb.ReleaseRequest{Key: "held", Owner: "other", Epoch: 1, To: "next"})
				wantCode(t, err, wire.Mutates, lease.CodeExhausted)

				// A leader that was deposed may not know of a valid lease. So if it cannot confirm that it still leads,
				// it must report UNAVAILABLE, and not blame the quota.
				n.locked(func() { n.confirm = func(context.Context) error { return lease.ErrUnavailable } })
				_, err = client.Renew(ctx, renewal("granted by a new leader"))
				wantCode(t, err, wire.Mutates, lease.CodeUnavailable)

				// 10 + 1 + 10 releases were proposed and have failed, so the debt ends after 21 s.
				time.Sleep(21 * time.Second)
				wantProposed(10, "absent", 1)
			})
		})
	}
}

func TestRejectedCallsCountAsLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWithTokens(t)
		client, _ := n.client()
		ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer bob")
		var err error
		want := func(code lease.Code, counted ...string) {
			t.Helper()
			require.Equal(t, code, lease.CodeOf(wire.FromCall(err, wire.Reads)), err)
			n.locked(func() {
				require.Equal(t, counted, n.counted)
				n.counted = nil
			})
		}
		const bob = "bob"

		read := &leasepb.GetRequest{Key: "k"}
		_, err = client.Get(ctx, read)
		want(lease.CodeForbidden, bob)
		_, err = client.Get(ctx, read) // exceeds his quota
		want(lease.CodeExhausted, bob)
		_, err = client.Get(t.Context(), read)
		want(lease.CodeUnauthenticated)

		stream, err := client.Watch(ctx, &leasepb.WatchRequest{})
		require.NoError(t, err)
		_, err = stream.Recv()
		want(lease.CodeExhausted, bob)

		malformed := renewal("k")
		malformed.ProtoReflect().SetUnknown([]byte{0xff})
		_, err = client.Renew(ctx, malformed)
		want(lease.CodeInvalid, bob)

		_, err = client.OpenSession(ctx, &leasepb.OpenSessionRequest{})
		want(lease.CodeExhausted, bob)
		_, err = client.BatchRenew(ctx, &leasepb.BatchRenewRequest{Renewals: []*leasepb.RenewRequest{{}}})
		want("", bob)
		_, err = client.BatchRelease(ctx, &leasepb.BatchReleaseRequest{Releases: []*leasepb.ReleaseRequest{{}}})
		want("", bob)

		// The effects of an overload by renewals must not hide it.
		n.locked(func() {
			n.propose = func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) {
				return nil, &lease.ExhaustedError{Resource: "leases"}
			}
		})
		time.Sleep(time.Second) // refills the quota
		_, err = client.Acquire(ctx, &leasepb.AcquireRequest{Key: "k", Owner: "o", RequestId: "r", TtlMs: 1000})
		want(lease.CodeExhausted)
		_, err = client.Renew(ctx, renewal("k"))
		want(lease.CodeExhausted)
	})
}
