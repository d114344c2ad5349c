package api_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// startWithPolicy runs a leader, and returns the context of a client that may hold orders/*, and
// read jobs/*.
func startWithPolicy(t *testing.T) (context.Context, *testNode) {
	t.Helper()
	policy, err := access.Parse(fmt.Appendf(nil, `
tokens: [{identity: worker, sha256: %x}]
rules:
  - {identities: [worker], permissions: [hold], keys: ["orders/*"]}
  - {identities: [worker], permissions: [read], keys: ["jobs/*"]}`, sha256.Sum256([]byte("secret"))))
	require.NoError(t, err)
	n := startWith(t, "n1", func(f *fakeNode, node *api.Config) {
		f.leads = true
		node.Access = access.NewControl(policy)
	})
	return metadata.AppendToOutgoingContext(testContext(t), "authorization", "Bearer secret"), n
}

// The first request of each batch is for jobs/1, which the client may not hold. The response must have that denial, and
// a result for each other request. A batch of 100 takes another path: its response is so large that the node encodes
// it early, to count its size against the memory limit for responses.
func TestBatchPartlyForbiddenHasAllResults(t *testing.T) {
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
}
