package api_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/test/logtest"
)

// Zoë changes a setting twice, at the leader n1 and through the follower n2, and forges a header that names
// mallory. The leader must log both changes and the follower one, all as Zoë, and without her token.
func TestAuditLogNamesAuthenticatedIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy, err := access.Parse(fmt.Appendf(
			nil,
			"rules:\n  - identities: [\"*\"]\n    permissions: [admin]\ntokens:\n  - identity: \"Zoë\"\n    sha256: %x\n",
			sha256.Sum256([]byte("secret")),
		))
		require.NoError(t, err)
		logs := map[string]*logtest.Buffer{"n1": {}, "n2": {}}
		withPolicy := func(f *fakeNode, n *api.Config) {
			n.Access, n.Logger = access.NewControl(policy), hclog.New(&hclog.LoggerOptions{Output: logs[n.ID]})
			f.leader = api.Leader{ID: "n1", APIAddr: "n1:7201"}
			f.leads = n.ID == "n1"
		}

		leader := startWith(t, "n1", withPolicy)
		follower := startWith(t, "n2", withPolicy)
		follower.locked(func() { follower.peers["n1"] = leader.streamed(t, leader.peer) })
		ctx := metadata.AppendToOutgoingContext(
			testContext(t),
			"authorization",
			"Bearer secret",
			"leasenode-identity-bin",
			"mallory",
		)

		for _, n := range []*testNode{leader, follower} {
			require.NoError(t,
				errOf(leasepb.NewClusterServiceClient(n.public).ChangeSettings(
					ctx,
					&leasepb.ChangeSettingsRequest{Settings: map[string]uint64{"max-keys": 7}},
				)))
		}

		for id, changes := range map[string]int{"n1": 2, "n2": 1} {
			text := logs[id].String()
			if strings.Count(text, "administrative request") != changes ||
				strings.Count(text, `identity="Zoë"`) != changes ||
				strings.Contains(text, "mallory") || strings.Contains(text, "secret") {
				t.Errorf("unexpected audit log on %s:\n%s", id, text)
			}
		}

		if text := logs["n1"].String(); strings.Count(text, "forwarded=true") != 1 {
			t.Errorf("audit log does not mark the forwarded change:\n%s", text)
		}
	})
}

// bob may only read, so his renewal is denied.
func TestDenialLogNamesIdentityAndRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy, err := access.Parse(fmt.Appendf(
			nil,
			"rules: [{identities: [bob], permissions: [read], keys: ['*']}]\ntokens: [{identity: bob, sha256: %x}]",
			sha256.Sum256([]byte("secret")),
		))
		require.NoError(t, err)
		log := &logtest.Buffer{}
		n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) {
			n.Access, n.Logger = access.NewControl(policy), hclog.New(&hclog.LoggerOptions{Output: log})
		})

		ctx := metadata.AppendToOutgoingContext(testContext(t), "authorization", "Bearer secret")
		_, err = leasepb.NewLeaseServiceClient(n.public).Renew(ctx, &leasepb.RenewRequest{
			Key:   "orders/1",
			Owner: "o",
			Epoch: 7,
			TtlMs: 1000,
		})

		for _, want := range []string{"bob", "hold", "orders/1", "epoch=7"} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("the log of %v lacks %q:\n%s", err, want, log)
			}
		}
	})
}

// The first acquire fails because its TTL is too short. The second has an oversized key and owner, which must
// stay out of the log.
func TestFailureLogNamesKeyAndOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &logtest.Buffer{}
		n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) {
			n.Logger = hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Debug})
		})
		client := leasepb.NewLeaseServiceClient(n.public)
		require.Error(t,
			errOf(client.Acquire(testContext(t), &leasepb.AcquireRequest{Key: "orders/1", Owner: "bob", TtlMs: 1})))
		require.Contains(t, log.String(), `request failed: key="orders/1" owner="bob"`)

		long := strings.Repeat("x", 1000)
		require.Error(t,
			errOf(client.Acquire(testContext(t), &leasepb.AcquireRequest{Key: long, Owner: long, TtlMs: 1000})))
		require.NotContains(t, log.String(), long)
	})
}

// Permissions are checked before the size of the arguments.
func TestLogAbbreviatesOversizedInput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy, err := access.Parse(fmt.Appendf(
			nil,
			"rules: [{identities: [bob], permissions: [admin], keys: ['*']}, "+
				"{identities: [eve], permissions: [hold], keys: ['jobs/*'], owner: eve}]\n"+
				"tokens: [{identity: bob, sha256: %x}, {identity: eve, sha256: %x}]",
			sha256.Sum256([]byte("bob")), sha256.Sum256([]byte("eve")),
		))
		require.NoError(t, err)
		log := &logtest.Buffer{}
		n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) {
			n.Access, n.Logger = access.NewControl(policy), hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Debug})
		})
		as := func(token string) context.Context {
			return metadata.AppendToOutgoingContext(testContext(t), "authorization", "Bearer "+token)
		}
		huge := "x" + strings.Repeat("é", 100_000) // the limits fall within a character
		leases, cluster := leasepb.NewLeaseServiceClient(n.public), leasepb.NewClusterServiceClient(n.public)

		for _, err := range []error{
			errOf(leases.Acquire(as("eve"), &leasepb.AcquireRequest{Key: huge, Owner: "eve", TtlMs: 1000})),
			errOf(leases.Acquire(as("eve"), &leasepb.AcquireRequest{Key: "jobs/1", Owner: huge, TtlMs: 1000})),
			errOf(leases.List(as("eve"), &leasepb.ListRequest{Prefix: huge})),
		} {
			require.Equal(t, codes.PermissionDenied, status.Code(err))
		}
		err = errOf(cluster.ChangeMember(as("bob"), &leasepb.ChangeMemberRequest{Action: "add", Id: huge}))
		require.Equal(t, codes.InvalidArgument, status.Code(err))

		require.Less(t, len(log.String()), 16<<10)
		require.Contains(t, log.String(), "as owner")
	})
}
