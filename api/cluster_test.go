package api_test

import (
	"context"
	"io"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// backupError returns the error with which a backup begins.
func backupError(ctx context.Context, conn *grpc.ClientConn) error {
	stream, err := leasepb.NewClusterServiceClient(conn).Backup(ctx, &leasepb.BackupRequest{})
	if err != nil {
		return err
	}
	return errOf(stream.Recv())
}

// Epochs of different clusters are unrelated, so neither port serves a call or a stream that is meant for another.
func TestClusterIDIsCheckedOnEveryPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		ctx := wire.WithClusterID(testContext(t), "c-2")
		for _, conn := range []*grpc.ClientConn{n.public, n.peer} {
			_, err := leasepb.NewLeaseServiceClient(conn).Renew(ctx, renewal("k"))
			wantCode(t, err, wire.Mutates, lease.CodeWrongCluster)
			wantCode(t, backupError(ctx, conn), wire.Reads, lease.CodeWrongCluster)
		}

		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+serveHTTP(t, n)+"/v1/leases", nil)
		require.NoError(t, err)
		request.Header.Set(wire.ClusterHeader, "c-2")
		response, err := n.httpClient().Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.Contains(t, string(body), lease.CodeWrongCluster)
		require.Empty(t, n.takeProposedLeases())
	})
}

// A backup is a stream, which the authorizer of calls does not see.
func TestBackupNeedsAdminPermission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, n := startWithPolicy(t)
		wantCode(t, backupError(ctx, n.public), wire.Reads, lease.CodeForbidden)
	})
}

// A leader that was deposed unnoticed may lack acknowledged writes, so it serves no kind of linearizable read. Nor does
// it query its state before the confirmation: a new leader has its predecessor's last writes only after that.
func TestDeposedLeaderServesNoRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWith(t, "n1", func(f *fakeNode, node *api.Config) {
			f.leads = true
			f.confirm = func(context.Context) error { return lease.ErrUnavailable }
			node.Backup = func(context.Context, func(io.Reader) error) error { return nil }
		})
		ctx := testContext(t)
		leases := leasepb.NewLeaseServiceClient(n.public)
		for name, err := range map[string]error{
			"get":      errOf(leases.Get(ctx, &leasepb.GetRequest{Key: "k"})),
			"list":     errOf(leases.List(ctx, &leasepb.ListRequest{})),
			"history":  errOf(leases.History(ctx, &leasepb.HistoryRequest{})),
			"sessions": errOf(leases.Sessions(ctx, &leasepb.SessionsRequest{})),
			"waiters":  errOf(leases.Waiters(ctx, &leasepb.WaitersRequest{Key: "k"})),
			"settings": errOf(leasepb.NewClusterServiceClient(n.public).GetSettings(ctx, &leasepb.GetSettingsRequest{})),
			"backup":   backupError(ctx, n.public),
		} {
			t.Log(name)
			wantCode(t, err, wire.Mutates, lease.CodeUnavailable)
		}
		require.Zero(t, n.queries.Load())
	})
}

// silentLeader is a connection on which every call is sent, but gets no response.
type silentLeader struct{ grpc.ClientConnInterface }

func (silentLeader) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return status.Error(codes.DeadlineExceeded, "no response")
}

func TestClusterChangeForwardedWithoutResponseIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWith(t, "n2", func(f *fakeNode, _ *api.Config) {
			f.leader = api.Leader{ID: "n1"}
			f.peers["n1"] = silentLeader{}
		})
		_, err := leasepb.NewClusterServiceClient(n.public).ChangeSettings(testContext(t), &leasepb.ChangeSettingsRequest{})
		wantCode(t, err, wire.Mutates, lease.CodeOutcomeUnknown)
	})
}
