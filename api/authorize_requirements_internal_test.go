package api

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

func TestRequirementOfEveryRequest(t *testing.T) {
	type need = access.Requirement
	tested := map[protoreflect.Name]bool{
		// These do not use requirementOf. See TestBatchPartlyForbiddenHasAllResults, and the next test.
		"BatchRenewRequest": true, "BatchReleaseRequest": true, "WatchRequest": true,
	}
	for _, tc := range []struct {
		request proto.Message
		want    need
	}{
		{&leasepb.AcquireRequest{Key: "k", Owner: "o"}, need{Permission: access.Hold, Key: "k", Owner: "o"}},
		{&leasepb.RenewRequest{Key: "k", Owner: "o", Epoch: 2}, need{Permission: access.Hold, Key: "k", Owner: "o", Epoch: 2}},
		{&leasepb.ReleaseRequest{Key: "k", Owner: "o", Epoch: 2, To: "next"}, need{Permission: access.Hold, Key: "k", Owner: "o", Epoch: 2}},
		{&leasepb.OpenSessionRequest{Owner: "o"}, need{Permission: access.Hold, AnyKey: true, Owner: "o"}},
		{&leasepb.RenewSessionRequest{Owner: "o"}, need{Permission: access.Hold, AnyKey: true, Owner: "o"}},
		{&leasepb.ForgetRequest{Key: "k", Owner: "o", Epoch: 2}, need{Permission: access.Forget, Key: "k", Owner: "o", Epoch: 2}},
		{&leasepb.EvictRequest{Key: "k", Epoch: 2}, need{Permission: access.Evict, Key: "k", Epoch: 2}},
		{&leasepb.RetireRequest{}, need{Permission: access.Evict}}, // checkRequest adds each key

		{&leasepb.GetRequest{Key: "k"}, need{Permission: access.Read, Key: "k"}},
		{&leasepb.WaitersRequest{Key: "k"}, need{Permission: access.Read, Key: "k"}},
		{&leasepb.ListRequest{Prefix: "p"}, need{Permission: access.Read, Key: "p", Prefix: true}},
		{&leasepb.ListRequest{}, need{Permission: access.Read, Prefix: true}},
		{&leasepb.HistoryRequest{Key: "k"}, need{Permission: access.Read, Key: "k"}},
		{&leasepb.HistoryRequest{Key: "k", Prefix: "p"}, need{Permission: access.Read, Key: "k"}},
		{&leasepb.HistoryRequest{Prefix: "p"}, need{Permission: access.Read, Key: "p", Prefix: true}},
		{&leasepb.HistoryRequest{}, need{Permission: access.Read, Prefix: true}},
		{&leasepb.SessionsRequest{}, need{Permission: access.Read, Prefix: true}},

		{&leasepb.StatusRequest{}, need{}},
		{&leasepb.GetSettingsRequest{}, need{}},
		{&leasepb.InitRequest{}, need{Permission: access.Admin}},
		{&leasepb.ChangeMemberRequest{}, need{Permission: access.Admin}},
		{&leasepb.ChangeSettingsRequest{}, need{Permission: access.Admin}},
		{&leasepb.BackupRequest{}, need{Permission: access.Admin}},
		{&leasepb.RestoreRequest{}, need{Permission: access.Admin}},
	} {
		assert.Equal(t, tc.want, requirementOf(tc.request), "%T{%[1]v}", tc.request)
		tested[proto.MessageName(tc.request).Name()] = true
	}

	services := new(leasepb.GetRequest).ProtoReflect().Descriptor().ParentFile().Services()
	for i := range services.Len() {
		methods := services.Get(i).Methods()
		for j := range methods.Len() {
			request := methods.Get(j).Input().Name()
			assert.True(t, tested[request], "%s needs a row in this test", request)
		}
	}
}

func TestBearerSchemeIgnoresCase(t *testing.T) {
	policy, err := access.Parse(fmt.Appendf(nil, `
tokens: [{identity: reader, sha256: %x}]
rules: [{identities: [reader], permissions: [metrics]}]`, sha256.Sum256([]byte("secret"))))
	require.NoError(t, err)
	guard := HTTPGuard{authorizer: newAuthorizer(Config{Access: access.NewControl(policy), Logger: hclog.NewNullLogger()})}
	for header, valid := range map[string]bool{
		"Bearer secret": true, "bearer secret": true, "BEARER  secret": true,
		"Bearer SECRET": false, "Basic secret": false, "Bearersecret": false, "secret": false,
	} {
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs("authorization", header))
		require.Equal(t, valid, clientOf(ctx).Token == "secret", header)
		err := guard.check(&http.Request{Header: http.Header{"Authorization": {header}}}, access.Metrics)
		require.Equal(t, valid, err == nil, header)
	}
}

// The client may read the key "orders", but not others that begin with it, such as "orders-eu".
func TestRequirementOfAPrefixIsNotMetByAKey(t *testing.T) {
	policy, err := access.Parse(fmt.Appendf(nil, `
tokens: [{identity: reader, sha256: %x}]
rules: [{identities: [reader], permissions: [read], keys: [orders, "jobs/*"]}]`, sha256.Sum256([]byte("secret"))))
	require.NoError(t, err)
	a := newAuthorizer(Config{Access: access.NewControl(policy), Logger: hclog.NewNullLogger()})
	ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs("authorization", "Bearer secret"))
	call := func(request any) error {
		info := &grpc.UnaryServerInfo{FullMethod: ourServices + "v1.LeaseService/Read"}
		_, err := a.unary(ctx, request, info, func(context.Context, any) (any, error) { return nil, nil })
		return err
	}
	watch := func(r lease.WatchRequest) error {
		serve := func(grpc.ServerStreamingServer[leasepb.WatchResponse]) error { return nil }
		return a.watch(r, &streamWithContext{nil, ctx}, serve)
	}

	assert.NoError(t, call(&leasepb.HistoryRequest{Key: "orders"}))
	assert.NoError(t, watch(lease.WatchRequest{Key: "orders"}))
	for prefix, want := range map[string]lease.Code{"jobs/": "", "jobs": lease.CodeForbidden, "orders": lease.CodeForbidden, "": lease.CodeForbidden} {
		assert.Equal(t, want, lease.CodeOf(call(&leasepb.ListRequest{Prefix: prefix})), "list %q", prefix)
		assert.Equal(t, want, lease.CodeOf(call(&leasepb.HistoryRequest{Prefix: prefix})), "history of %q", prefix)
		assert.Equal(t, want, lease.CodeOf(watch(lease.WatchRequest{Prefix: prefix})), "watch %q", prefix)
	}
}
