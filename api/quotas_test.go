package api_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

func TestQuotaDebt(t *testing.T) {
	for name, outcome := range map[string]lease.Outcome{"lost": {Err: &lease.LostError{}}, "unknown": {Err: lease.ErrOutcomeUnknown}, "unchanged": {}} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				n := startWithTokens(t)
				n.locked(func() {
					n.records = []lease.Record{{Key: "ended", Owner: "o", Epoch: 1}, {Key: "held", Owner: "o", Epoch: 1, LeaseUntil: n.now.Add(time.Hour)}}
					n.propose = func(_ context.Context, ms []lease.Mutation) ([]lease.Outcome, error) {
						return slices.Repeat([]lease.Outcome{outcome}, len(ms)), nil
					}
				})
				client, _ := n.client()
				ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer bob")
				wantProposed := func(want int, key string, epoch uint64) {
					t.Helper()
					releases := slices.Repeat([]*leasepb.ReleaseRequest{{Key: key, Owner: "o", Epoch: epoch}}, 10)
					_, err := client.BatchRelease(ctx, &leasepb.BatchReleaseRequest{Releases: releases})
					n.locked(func() {
						if len(n.proposed) != want {
							t.Errorf("release %s at epoch %d: proposed %d (%v), want %d", key, epoch, len(n.proposed), err, want)
						}
						n.proposed = nil
					})
				}
				wantProposed(10, "absent", 1)
				wantProposed(1, "absent", 1) // the burst
				wantProposed(0, "ended", 1)
				wantProposed(0, "held", 2)
				wantProposed(10, "held", 1)
				_, err := client.Release(ctx, &leasepb.ReleaseRequest{Key: "held", Owner: "other", Epoch: 1, To: "next"})
				wantCode(t, err, wire.Mutates, lease.CodeExhausted)

				n.locked(func() { n.confirm = func(context.Context) error { return lease.ErrUnavailable } })
				_, err = client.Renew(ctx, renewal("granted by a new leader"))
				wantCode(t, err, wire.Mutates, lease.CodeUnavailable)

				time.Sleep(21 * time.Second)
				wantProposed(10, "absent", 1)
			})
		})
	}
}
