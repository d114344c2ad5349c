package integration_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// raw returns a plain gRPC connection to node i, without retries.
func (c *cluster) raw(i int) *grpc.ClientConn {
	c.t.Helper()
	return c.grpcConn(c.APIs[i], insecure.NewCredentials())
}

// reason extracts the reason, the invalid field and the leader hint from a gRPC error.
func reason(err error) (reason, field string, leader *leasepb.Leader) {
	for _, detail := range status.Convert(err).Details() {
		switch d := detail.(type) {
		case *errdetails.ErrorInfo:
			reason, field = d.GetReason(), d.GetMetadata()["field"]
		case *leasepb.Leader:
			leader = d
		}
	}
	return reason, field, leader
}

func TestBadInputIsRejectedByEveryNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		c.acquire("probe/held")
		type request = leasepb.AcquireRequest
		validRequest := func() *request { return &request{Key: "bad", Owner: "o", TtlMs: 1000} }
		many := map[string]string{}
		for i := range 10_000 {
			many[fmt.Sprint("a", i)] = "v"
		}
		for _, bad := range []struct {
			name  string
			field string // that the error must blame
			spoil func(*request)
		}{
			{name: "no key", field: "key", spoil: func(r *request) { r.Key = "" }},
			{name: "a long key", field: "key", spoil: func(r *request) { r.Key = strings.Repeat("k", 513) }},
			{name: "a NUL in the key", field: "key", spoil: func(r *request) { r.Key = "a\x00b" }},
			{name: "a control character in the key", field: "key", spoil: func(r *request) { r.Key = "a\u0085b" }},
			{name: "a blank owner", field: "owner", spoil: func(r *request) { r.Owner = " \u2003" }},
			{name: "ttl 0", field: "ttl", spoil: func(r *request) { r.TtlMs = 0 }},
			{name: "ttl -1", field: "ttl", spoil: func(r *request) { r.TtlMs = -1 }},
			{name: "ttl 99", field: "ttl", spoil: func(r *request) { r.TtlMs = 99 }},
			{name: "the largest ttl", field: "ttl", spoil: func(r *request) { r.TtlMs = 1<<31 - 1 }},
			{name: "10,000 attributes", field: "attributes", spoil: func(r *request) { r.Attributes = many }},
			{name: "a long request id", field: "request_id", spoil: func(r *request) { r.RequestId = strings.Repeat("r", 65) }},
		} {
			req := validRequest()
			bad.spoil(req)
			for i, peer := range c.Peers {
				client := leasepb.NewLeaseServiceClient(c.raw(i))
				what := fmt.Sprintf("%s is rejected by %s with a leader hint", bad.name, peer.ID)
				// Every attempt must be rejected, but the hint appears only once the node knows the leader.
				c.eventually(what, func(context.Context) bool {
					_, err := client.Acquire(c.within(time.Minute), req)
					code, field, leader := reason(err)
					assert.Equal(t, codes.InvalidArgument, status.Code(err), "%s: %v", what, err)
					assert.Equal(t, string(lease.CodeInvalid), code, what)
					assert.Regexp(t, "^"+bad.field, field, what)
					return leader.GetId() != ""
				})
			}
		}

		huge := validRequest()
		huge.Key = strings.Repeat("k", 5<<20)
		_, err := leasepb.NewLeaseServiceClient(c.raw(0)).Acquire(c.within(time.Minute), huge)
		assert.Equal(t, codes.ResourceExhausted, status.Code(err), "a request of 5 MiB: %v", err)

		result, err := c.dial().Get(c.within(time.Minute), lease.GetRequest{Key: "bad"})
		require.NoError(t, err)
		assert.Zero(t, result.Record.Epoch, "the key must never have been granted")
	})
}

// Rejections carry the hint too.
func TestLeaderHintIsInEveryResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		leader := c.leader()
		for i := range c.Peers {
			client := leasepb.NewLeaseServiceClient(c.raw(i))
			req := &leasepb.AcquireRequest{Key: fmt.Sprint("k", i), Owner: "o", TtlMs: 60_000}
			resp, err := client.Acquire(c.within(time.Minute), req)
			require.NoError(t, err, "node %d", i)
			assert.Equal(t, c.Peers[leader].ID, resp.GetLeader().GetId(), "grant by node %d", i)
			assert.Equal(t, c.APIs[leader], resp.GetLeader().GetApiAddr(), "grant by node %d", i)

			_, err = client.Acquire(c.within(time.Minute), req)
			code, _, hint := reason(err)
			assert.Equal(t, string(lease.CodeHeld), code, "rejection by node %d: %v", i, err)
			assert.Equal(t, c.APIs[leader], hint.GetApiAddr(), "rejection by node %d", i)
		}
	})
}

// A node reports SERVING only while it knows a leader.
func TestHealthFollowsTheLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		serving := func(ctx context.Context, i int, service string) bool {
			resp, err := healthpb.NewHealthClient(c.raw(i)).Check(ctx, &healthpb.HealthCheckRequest{Service: service})
			return err == nil && resp.GetStatus() == healthpb.HealthCheckResponse_SERVING
		}
		for i := range c.Peers {
			for _, service := range []string{"", "leasenode.v1.LeaseService", "leasenode.v1.ClusterService"} {
				c.eventually(c.Peers[i].ID+" serves "+service, func(ctx context.Context) bool {
					return serving(ctx, i, service)
				})
			}
		}

		survivor := c.leader()
		client := c.dial(survivor)
		health, err := client.Health(c.within(time.Minute))
		require.NoError(t, err)
		assert.True(t, health.Serving)
		assert.True(t, health.Ready)

		// Without its followers, the leader steps down.
		for i := range c.Peers {
			if i != survivor {
				c.Stop(i)
			}
		}
		c.eventually("the survivor reports that it is not serving", func(ctx context.Context) bool {
			h, err := client.Health(ctx)
			return err == nil && !h.Serving && !h.Ready && !serving(ctx, survivor, "leasenode.v1.LeaseService")
		})
		if !serving(c.within(time.Minute), survivor, "leasenode.v1.ClusterService") {
			t.Error("the survivor does not serve its status")
		}
	})
}

func TestHealthOfAnUnknownService(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1)
		_, err := healthpb.NewHealthClient(c.raw(0)).Check(c.within(time.Minute), &healthpb.HealthCheckRequest{Service: "unknown"})
		if status.Code(err) != codes.NotFound {
			t.Errorf("Check() = %v, want NotFound", err)
		}
	})
}

// Only a whole status, which asks the other nodes, has roles.
func TestLookupOfAddressesIsCheapOnlyWhileAllMembersRespond(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		service := leasepb.NewClusterServiceClient(c.raw(0))
		await := func(what string, isWhole bool, addrs ...string) {
			c.eventually(what, func(ctx context.Context) bool {
				status, err := service.Status(ctx, &leasepb.StatusRequest{AddressesOnly: true})
				hasAddr := func(m *leasepb.Member, addr string) bool {
					return m.GetApiAddr() == addr && (m.GetRole() != "") == isWhole
				}
				return err == nil && slices.EqualFunc(status.GetMembers(), addrs, hasAddr)
			})
		}
		await("all are known", false, c.APIs[0], c.APIs[1], c.APIs[2])
		c.Stop(2)
		await("a member that is down has no address", true, c.APIs[0], c.APIs[1], "")
		c.APIs[2] = c.Reserve()
		c.Start(2)
		await("its new address is known", false, c.APIs[0], c.APIs[1], c.APIs[2])
	})
}
