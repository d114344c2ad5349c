package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// rejectionsAt returns the rejections that n lists, as sorted lines, and the members that are missing.
func rejectionsAt(ctx context.Context, t *testing.T, n *testNode, r *leasepb.RejectionsRequest) (lines, missing []string) {
	t.Helper()
	page, err := leasepb.NewClusterServiceClient(n.public).Rejections(ctx, r)
	require.NoError(t, err)
	for _, c := range page.GetRejections() {
		lines = append(lines, fmt.Sprintf("%s %s %s %s %s %d", c.GetNode(), c.GetOp(), c.GetKey(), c.GetOwner(), c.GetReason(), c.GetCount()))
	}
	slices.Sort(lines)
	return lines, page.GetMissing()
}

// rejectMutations makes n reject all mutations except those of the key "held".
func rejectMutations(n *testNode) {
	n.locked(func() {
		n.propose = func(_ context.Context, ms []lease.Mutation) ([]lease.Outcome, error) {
			outcomes := make([]lease.Outcome, len(ms))
			for i, m := range ms {
				if m.Key != "held" {
					outcomes[i].Err = &lease.LostError{Record: lease.Record{Key: m.Key}}
				}
			}
			return outcomes, nil
		}
		n.wait = func(context.Context, lease.Poll) (lease.Result, error) {
			return lease.Result{}, &lease.HeldError{Record: lease.Record{Key: "held", Owner: "p", Epoch: 1}}
		}
	})
}

func TestRejectionsOfAllMembers(t *testing.T) {
	leader, follower := startPair(t)
	rejectMutations(leader)
	ctx := testContext(t)
	for _, key := range []string{"a", "held", "a", "\xff", strings.Repeat("k", lease.MaxKeyBytes+1)} {
		_, _ = leader.leases.Renew(ctx, renewal(key))
	}
	_, _ = leader.leases.Acquire(ctx, &leasepb.AcquireRequest{Key: []byte("held"), Owner: []byte("o"), TtlMs: 10_000, RequestId: []byte("r"), WaitMs: 1})
	_, _ = follower.leases.BatchRenew(ctx, &leasepb.BatchRenewRequest{Renewals: []*leasepb.RenewRequest{renewal("held"), renewal("b")}})
	_, _ = follower.leases.BatchRelease(ctx, &leasepb.BatchReleaseRequest{Releases: []*leasepb.ReleaseRequest{{Key: []byte("c"), Owner: []byte("o")}}})
	var got, missing []string
	polltest.Eventually(t, 20*time.Second, "the leader responds in time", func() bool {
		got, missing = rejectionsAt(ctx, t, follower, &leasepb.RejectionsRequest{})
		return slices.Equal(missing, []string{"n3"})
	})
	if want := []string{"n1 renew a o LEASE_LOST 2", "n2 release c o INVALID 1", "n2 renew b o LEASE_LOST 1"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, _ := rejectionsAt(ctx, t, follower, &leasepb.RejectionsRequest{PageSize: 1}); len(got) != 1 {
		t.Errorf("Rejections(PageSize: 1) = %q, want 1 entry", got)
	}
}

func TestRejectionsAreBounded(t *testing.T) {
	n := startLeader(t)
	rejectMutations(n)
	batch := &leasepb.BatchRenewRequest{Renewals: []*leasepb.RenewRequest{renewal("old/repeated"), renewal("old/once")}}
	for i := range 998 {
		batch.Renewals = append(batch.Renewals, renewal(fmt.Sprint(i)))
	}
	_, _ = n.leases.BatchRenew(testContext(t), batch)
	_, _ = n.leases.Renew(testContext(t), renewal("old/repeated"))
	_, _ = n.leases.Renew(testContext(t), renewal("new"))
	got, _ := rejectionsAt(testContext(t), t, n, &leasepb.RejectionsRequest{Prefix: []byte("old/")})
	if !slices.Equal(got, []string{"n1 renew old/repeated o LEASE_LOST 2"}) {
		t.Errorf("Rejections = %q, want only old/repeated, with count 2", got)
	}
}

func TestRejectionsFollowThePolicy(t *testing.T) {
	ctx, n := startWithPolicy(t)
	client := leasepb.NewLeaseServiceClient(n.public)
	_, _ = client.Renew(testContext(t), renewal("jobs/of-an-unknown-client"))
	_, _ = client.Renew(ctx, renewal("jobs/1"))
	_, _ = client.BatchRenew(ctx, &leasepb.BatchRenewRequest{Renewals: []*leasepb.RenewRequest{renewal("mail/1"), renewal("jobs/1")}})
	got, _ := rejectionsAt(ctx, t, n, &leasepb.RejectionsRequest{Prefix: []byte("jobs/")})
	if !slices.Equal(got, []string{"n1 renew jobs/1 o FORBIDDEN 2"}) {
		t.Errorf("Rejections = %q, want only jobs/1, FORBIDDEN twice", got)
	}
	_, err := leasepb.NewClusterServiceClient(n.public).Rejections(ctx, &leasepb.RejectionsRequest{})
	if lease.CodeOf(wire.FromCall(err, wire.Reads)) != lease.CodeForbidden {
		t.Errorf("Rejections for all keys: %v, want FORBIDDEN", err)
	}
}
