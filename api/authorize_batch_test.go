package api_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// startWithPolicy runs a leader, and returns the context of a client that may hold orders/*, and
// read jobs/*.
func startWithPolicy(t *testing.T) (context.Context, *testNode) {
	t.Helper()
	return startWithRules(t, `
  {identities: [worker], permissions: [hold], keys: ["orders/*"]},
  {identities: [worker], permissions: [read], keys: ["jobs/*"]}`)
}

// startWithRules runs a leader with the given access rules, and returns the context of the client "worker".
func startWithRules(t *testing.T, rules string) (context.Context, *testNode) {
	t.Helper()
	policy, err := access.Parse(fmt.Appendf(nil, `
tokens: [{identity: worker, sha256: %x}]
rules: [%s]`, sha256.Sum256([]byte("secret")), rules))
	require.NoError(t, err)
	n := startWith(t, "n1", func(f *fakeNode, node *api.Config) {
		f.leads = true
		f.access = access.NewControl(policy)
		node.Access = f.access
	})
	return metadata.AppendToOutgoingContext(testContext(t), "authorization", "Bearer secret"), n
}

// The first request of each batch is for jobs/1, which the client may not hold. The response must have that denial, and
// a result for each other request. A batch of 100 takes another path: its response is so large that the node encodes
// it early, to count its size against the memory limit for responses.
func TestBatchPartlyForbiddenHasAllResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, n := startWithPolicy(t)
		client := leasepb.NewLeaseServiceClient(n.public)
		for _, size := range []int{1, 2, 100} {
			renew, release := &leasepb.BatchRenewRequest{}, &leasepb.BatchReleaseRequest{}
			for i := range size {
				r := renewal(fmt.Sprint("orders/", i))
				if i == 0 {
					r = renewal("jobs/1")
				}
				renew.Renewals = append(renew.Renewals, r)
				release.Releases = append(release.Releases, &leasepb.ReleaseRequest{Key: r.GetKey(), Owner: r.GetOwner(), Epoch: 1})
			}
			renewed, renewErr := client.BatchRenew(ctx, renew)
			released, releaseErr := client.BatchRelease(ctx, release)
			for _, results := range [][]*leasepb.BatchResult{renewed.GetResults(), released.GetResults()} {
				if len(results) != size || results[0].GetError().GetReason() != string(lease.CodeForbidden) {
					t.Errorf("batch of %d: got %d results (errors %v, %v), want one per request and the first FORBIDDEN", size, len(results), renewErr, releaseErr)
				}
			}
		}
	})
}

// Each sequence of three items goes through each call that carries several. Whatever its neighbors are, an item must be
// proposed exactly if it would be allowed alone.
func TestBatchItemsAreAuthorizedIndependently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, n := startWithRules(t, `{identities: [worker], permissions: [hold], keys: ["orders/*"], owner: o}`)
		follower := startWith(t, "n2", func(f *fakeNode, node *api.Config) {
			f.leader = api.Leader{ID: "n1"}
			f.peers["n1"] = n.streamed(t, n.peer)
			node.Access = n.access
		})
		client := leasepb.NewLeaseServiceClient(n.public)
		allowed := &leasepb.ReleaseRequest{Key: "orders/1", Owner: "o", Epoch: 1}
		items := []*leasepb.ReleaseRequest{
			allowed,
			{Key: "orders/1", Owner: "victim", Epoch: 1},
			{Key: "jobs/1", Owner: "o", Epoch: 1},
		}
		for i := range 27 {
			releases := []*leasepb.ReleaseRequest{items[i/9], items[i/3%3], items[i%3]}
			var renewals []*leasepb.RenewRequest
			var want []string
			for _, r := range releases {
				renewals = append(renewals, &leasepb.RenewRequest{Key: r.GetKey(), Owner: r.GetOwner(), Epoch: 1, TtlMs: 1000})
				if r == allowed {
					want = append(want, "orders/1 of o")
				}
			}

			renewed, err := client.BatchRenew(ctx, &leasepb.BatchRenewRequest{Renewals: renewals})
			require.NoError(t, err)
			require.Equal(t, want, n.takeProposedLeases(), "renewals %v", releases)
			released, err := client.BatchRelease(ctx, &leasepb.BatchReleaseRequest{Releases: releases})
			require.NoError(t, err)
			require.Equal(t, want, n.takeProposedLeases(), "releases %v", releases)
			for j, r := range releases {
				for _, result := range []*leasepb.BatchResult{renewed.GetResults()[j], released.GetResults()[j]} {
					denied := result.GetError().GetReason() == string(lease.CodeForbidden)
					require.Equal(t, r != allowed, denied, "item %d of %v", j, releases)
				}
			}

			// A session's releases are checked by the leader, so they can also arrive by forwarding.
			session := &leasepb.RenewSessionRequest{Session: 1, Owner: "o", Releases: releases}
			for _, via := range []*testNode{n, follower} {
				require.NoError(t, errOf(via.leases.RenewSession(ctx, session)))
				require.Equal(t, want, n.takeProposedLeases(), "releases %v of a session, sent to %s", releases, via.id)
			}
		}
	})
}

// takeProposedLeases returns the key and the owner of each mutation of a key since the last call.
func (f *fakeNode) takeProposedLeases() (leases []string) {
	f.locked(func() {
		for _, m := range f.proposed {
			if m.Key != "" {
				leases = append(leases, m.Key+" of "+m.Owner)
			}
		}
		f.proposed = nil
	})
	return leases
}

func TestRetireNeedsPermissionForEveryKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, n := startWithRules(t, `{identities: [worker], permissions: [evict], keys: ["a*"]}`)
		client := leasepb.NewLeaseServiceClient(n.public)
		for _, keys := range [][]string{{"b", "a1", "a2"}, {"a1", "b", "a2"}, {"a1", "a2", "b"}} {
			wantCode(t, errOf(client.Retire(ctx, &leasepb.RetireRequest{Keys: keys})), wire.Mutates, lease.CodeForbidden)
		}
		require.Empty(t, n.takeProposedLeases())
	})
}

// The history names who has evicted or retired a key. A client must not be able to blame another.
func TestEvictionRecordsAuthenticatedIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, n := startWithRules(t, `{identities: [worker], permissions: [evict], keys: [a]}`)
		require.NoError(t, errOf(n.leases.Evict(ctx, &leasepb.EvictRequest{Key: "a", Epoch: 1, By: "forged"})))
		require.NoError(t, errOf(n.leases.Retire(ctx, &leasepb.RetireRequest{Keys: []string{"a"}, By: "forged"})))
		n.locked(func() {
			require.Len(t, n.proposed, 2)
			for _, m := range n.proposed {
				require.Equal(t, "worker", m.By, m.Op)
			}
		})
	})
}
