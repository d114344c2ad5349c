package api_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// A request that renews a session can also release leases. Here it releases one, so the node proposes two mutations:
// the release and the renewal. Each case gives their outcomes, and the code that the client must get ("" is success).
func TestRenewSessionSucceedsOnlyWithItsReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, n := startWithPolicy(t)
		releases := []lease.ReleaseRequest{{Key: "orders/1", Owner: "o", Epoch: 1}}
		req := wire.RenewSessionToProto(lease.RenewSessionRequest{Session: 1, Owner: "o", Releases: releases})
		for _, c := range []struct {
			release, renewal error
			want             lease.Code
		}{
			{want: ""},
			// A lost lease needs no release.
			{release: &lease.LostError{}, want: ""},
			// One mutation took effect, so the client must not conclude that nothing happened.
			{release: lease.ErrUnavailable, want: lease.CodeOutcomeUnknown},
			{release: lease.ErrOutcomeUnknown, want: lease.CodeOutcomeUnknown},
			{renewal: lease.ErrUnavailable, want: lease.CodeOutcomeUnknown},
			// Neither took effect.
			{release: lease.ErrUnavailable, renewal: lease.ErrUnavailable, want: lease.CodeUnavailable},
			// The loss of the session is final.
			{renewal: &lease.SessionLostError{}, want: lease.CodeSessionLost},
		} {
			n.locked(func() {
				n.propose = func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) {
					return []protocol.Outcome{{Err: c.release}, {Session: &lease.SessionResult{}, Err: c.renewal}}, nil
				}
			})
			_, err := leasepb.NewLeaseServiceClient(n.public).RenewSession(ctx, req)
			got := lease.CodeOf(wire.FromCall(err, wire.Mutates))
			require.Equal(t, c.want, got, "release: %v, renewal: %v", c.release, c.renewal)
		}
	})
}

// sendSessionRenewal sends req on a call stream, a gRPC stream that carries many calls. flow is the client identity
// that the call claims, if any.
func sendSessionRenewal(
	t *testing.T, stream streampb.CallStreamService_StreamClient, req *leasepb.RenewSessionRequest, flow []byte,
) {
	t.Helper()
	encoded, err := proto.Marshal(req)
	require.NoError(t, err)
	call := &streampb.Call{Method: streampb.Method_METHOD_RENEW_SESSION, Request: encoded, Flow: flow}
	require.NoError(t, stream.Send(&streampb.CallBatch{Calls: []*streampb.Call{call}}))
}

// A reload of the policy gives the client's token to another identity. Renewals must use the current identity,
// even on a stream that was opened before, and never the one that the client forges. An identity of over 1 KiB
// is rejected.
func TestSessionIdentityComesFromCurrentCredentials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policyFor := func(identity string) *access.Policy {
			policy, err := access.Parse(fmt.Appendf(nil, `
tokens: [{identity: %s, sha256: %x}]
rules: [{identities: ["*"], permissions: [hold], keys: ["*"]}]`, identity, sha256.Sum256([]byte("secret"))))
			require.NoError(t, err)
			return policy
		}
		control := access.NewControl(policyFor("first"))
		n := startWith(t, "n1", func(f *fakeNode, node *api.Config) {
			f.leads = true
			node.Access = control
		})
		ctx := metadata.AppendToOutgoingContext(testContext(t), "authorization", "Bearer secret")
		ctx = metadata.AppendToOutgoingContext(ctx, "leasenode-flow-bin", "forged")
		client := leasepb.NewLeaseServiceClient(n.public)
		req := &leasepb.RenewSessionRequest{Session: 1, Owner: "o"}
		stream, err := streampb.NewCallStreamServiceClient(n.public).Stream(ctx)
		require.NoError(t, err)

		for _, identity := range []string{"first", "second"} {
			control.Replace(policyFor(identity))
			response, err := client.RenewSession(ctx, req)
			require.NoError(t, err)
			require.Equal(t, identity, response.GetIdentity())

			sendSessionRenewal(t, stream, req, []byte("forged"))
			replies, err := stream.Recv()
			require.NoError(t, err)
			require.NoError(t, proto.Unmarshal(replies.GetReplies()[0].GetResponse(), response))
			require.Equal(t, identity, response.GetIdentity(), "on a call stream")
		}

		const maxIdentityBytes = 1024
		control.Replace(policyFor(strings.Repeat("x", maxIdentityBytes+1)))
		_, err = client.RenewSession(ctx, req)
		wantCode(t, err, wire.Mutates, lease.CodeInvalid)
	})
}

// The response to a session's renewal lists the keys that have left the session, up to one page of them. The node
// reserves memory for a large response before it proposes the renewal. Here it has room for only one full page, which
// is what each renewal of backloggedSession needs.
func TestRenewSessionReservesOnlyLargePages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		proposed := make(chan struct{}, 2)
		n := startWith(t, "n1", func(f *fakeNode, node *api.Config) {
			f.leads = true
			node.ResponseBudget = 2 * protocol.MaxDetachedBytes // one page with its overhead
			f.propose = func(ctx context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
				if ms[0].Session == backloggedSession {
					proposed <- struct{}{}
					<-ctx.Done()
				}
				return []protocol.Outcome{{Session: &lease.SessionResult{}}}, nil
			}
		})
		client := leasepb.NewLeaseServiceClient(n.public)
		large := &leasepb.RenewSessionRequest{Session: backloggedSession, Owner: "o"}
		stream, err := streampb.NewCallStreamServiceClient(n.public).Stream(testContext(t))
		require.NoError(t, err)

		// The first renewal reserves the memory, and hangs in propose.
		sendSessionRenewal(t, stream, large, nil)
		<-proposed

		// The second times out while it waits for memory.
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		require.Error(t, errOf(client.RenewSession(ctx, large)))
		require.Empty(t, proposed, "the second page must wait for the first")

		// The renewal of an ordinary session does not have to wait.
		ordinary := &leasepb.RenewSessionRequest{Session: 1, Owner: "o"}
		require.NoError(t, errOf(client.RenewSession(testContext(t), ordinary)))
	})
}

// A renewal would extend the lease of a forbidden key, unless the leader has found and detached that key first.
func TestRenewSessionFailsUnlessForbiddenKeysAreDetached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, n := startWithPolicy(t)
		n.locked(func() {
			n.propose = func(_ context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
				assert.Equal(t, protocol.OpDetach, ms[0].Op)
				return nil, lease.ErrUnavailable
			}
		})
		_, err := n.leases.RenewSession(ctx, &leasepb.RenewSessionRequest{Session: forbiddenSession, Owner: "o"})
		wantCode(t, err, wire.Mutates, lease.CodeUnavailable)
		require.Equal(t, []string{"jobs/1 of o"}, n.takeProposedLeases())

		// Until its term is open, a new leader may not know the session or its keys.
		n.locked(func() {
			n.leads = false
			n.leader = api.Leader{ID: "n1"}
			n.confirm = func(context.Context) error { return lease.ErrUnavailable }
		})
		_, err = n.leases.RenewSession(ctx, &leasepb.RenewSessionRequest{Session: 1, Owner: "o"})
		wantCode(t, err, wire.Mutates, lease.CodeUnavailable)
	})
}
