package integration_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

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
	conn, err := grpc.NewClient(c.APIs[i], grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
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
	c := startCluster(t, 3)
	c.acquire("probe/held")
	requestWith := func(change func(*leasepb.AcquireRequest)) *leasepb.AcquireRequest {
		req := &leasepb.AcquireRequest{Key: "bad", Owner: "o", TtlMs: 1000}
		change(req)
		return req
	}
	many := map[string]string{}
	for i := range 10_000 {
		many[fmt.Sprint("a", i)] = "v"
	}
	for _, bad := range []struct {
		name, field string
		req         *leasepb.AcquireRequest
	}{
		{"no key", "key", requestWith(func(r *leasepb.AcquireRequest) { r.Key = "" })},
		{"a long key", "key", requestWith(func(r *leasepb.AcquireRequest) { r.Key = strings.Repeat("k", 513) })},
		{"a NUL in the key", "key", requestWith(func(r *leasepb.AcquireRequest) { r.Key = "a\x00b" })},
		{"a control character in the key", "key", requestWith(func(r *leasepb.AcquireRequest) { r.Key = "a\u0085b" })},
		{"a blank owner", "owner", requestWith(func(r *leasepb.AcquireRequest) { r.Owner = " \u2003" })},
		{"ttl 0", "ttl", requestWith(func(r *leasepb.AcquireRequest) { r.TtlMs = 0 })},
		{"ttl -1", "ttl", requestWith(func(r *leasepb.AcquireRequest) { r.TtlMs = -1 })},
		{"ttl 99", "ttl", requestWith(func(r *leasepb.AcquireRequest) { r.TtlMs = 99 })},
		{"the largest ttl", "ttl", requestWith(func(r *leasepb.AcquireRequest) { r.TtlMs = 1<<31 - 1 })},
		{"10,000 attributes", "attributes", requestWith(func(r *leasepb.AcquireRequest) { r.Attributes = many })},
		{"a long request id", "request_id", requestWith(func(r *leasepb.AcquireRequest) { r.RequestId = strings.Repeat("r", 65) })},
	} {
		for i := range c.Peers {
			client := leasepb.NewLeaseServiceClient(c.raw(i))
			c.eventually(fmt.Sprintf("%s is rejected by %s with a leader hint", bad.name, c.Peers[i].ID), func(context.Context) bool {
				_, err := client.Acquire(c.within(time.Minute), bad.req)
				code, field, leader := reason(err)
				if status.Code(err) != codes.InvalidArgument || code != string(lease.CodeInvalid) || !strings.HasPrefix(field, bad.field) {
					t.Errorf("%s: Acquire() on %s = %v (reason %q, field %q, leader %v), want InvalidArgument for %q", bad.name, c.Peers[i].ID, err, code, field, leader, bad.field)
				}
				return leader.GetId() != ""
			})
		}
	}
	_, err := leasepb.NewLeaseServiceClient(c.raw(0)).Acquire(c.within(time.Minute), requestWith(func(r *leasepb.AcquireRequest) { r.Key = strings.Repeat("k", 5<<20) }))
	if status.Code(err) != codes.ResourceExhausted {
		t.Errorf("Acquire() of 5 MiB = %v, want ResourceExhausted", err)
	}
	result, err := c.dial().Get(c.within(time.Minute), lease.GetRequest{Key: "bad"})
	if err != nil || result.Record.Epoch != 0 {
		t.Errorf("Get() = %v, %v, want a key that was never granted", result, err)
	}
}

// Rejections carry the hint too.
func TestLeaderHintIsInEveryResponse(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	leader := c.leader()
	for i := range c.Peers {
		client := leasepb.NewLeaseServiceClient(c.raw(i))
		req := &leasepb.AcquireRequest{Key: fmt.Sprint("k", i), Owner: "o", TtlMs: 60_000}
		resp, err := client.Acquire(c.within(time.Minute), req)
		if err != nil || resp.GetLeader().GetId() != c.Peers[leader].ID || resp.GetLeader().GetApiAddr() != c.APIs[leader] {
			t.Errorf("Acquire() on %s = %v, %v, want a leader hint", c.Peers[i].ID, resp, err)
		}
		_, err = client.Acquire(c.within(time.Minute), req)
		if code, _, hint := reason(err); code != string(lease.CodeHeld) || hint.GetApiAddr() != c.APIs[leader] {
			t.Errorf("Acquire() on %s: reason %q, leader %v, error %v; want LEASE_HELD with a leader hint", c.Peers[i].ID, code, hint, err)
		}
	}
}

// A node reports SERVING only while it knows a leader.
func TestHealthFollowsTheLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	serving := func(i int, service string) func(ctx context.Context) bool {
		return func(ctx context.Context) bool {
			resp, err := healthpb.NewHealthClient(c.raw(i)).Check(ctx, &healthpb.HealthCheckRequest{Service: service})
			return err == nil && resp.GetStatus() == healthpb.HealthCheckResponse_SERVING
		}
	}
	for i := range c.Peers {
		for _, service := range []string{"", "leasenode.v1.LeaseService", "leasenode.v1.ClusterService"} {
			c.eventually(c.Peers[i].ID+" serves "+service, serving(i, service))
		}
	}
	survivor := c.leader()
	client := c.dial(survivor)
	if h, err := client.Health(c.within(time.Minute)); err != nil || !h.Serving || !h.Ready {
		t.Errorf("Health() = %+v, %v, want serving and ready", h, err)
	}
	for i := range c.Peers {
		if i != survivor {
			c.Stop(i)
		}
	}
	c.eventually("the survivor reports that it is not serving", func(ctx context.Context) bool {
		h, err := client.Health(ctx)
		return err == nil && !h.Serving && !h.Ready && !serving(survivor, "leasenode.v1.LeaseService")(ctx)
	})
	if !serving(survivor, "leasenode.v1.ClusterService")(c.within(time.Minute)) {
		t.Error("the survivor does not serve its status")
	}
}

func TestHealthOfAnUnknownService(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	_, err := healthpb.NewHealthClient(c.raw(0)).Check(c.within(time.Minute), &healthpb.HealthCheckRequest{Service: "unknown"})
	if status.Code(err) != codes.NotFound {
		t.Errorf("Check() = %v, want NotFound", err)
	}
}
