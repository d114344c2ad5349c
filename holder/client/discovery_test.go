package client_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// member is a backend that reports the cluster's members.
type member struct {
	*backend
	members []*leasepb.Member
	called  atomic.Bool
}

// Status implements leasepb.ClusterServiceServer. The first call fails.
func (m *member) Status(context.Context, *leasepb.StatusRequest) (*leasepb.StatusResponse, error) {
	if !m.called.Swap(true) {
		return nil, lease.ErrUnavailable
	}
	return &leasepb.StatusResponse{Members: m.members}, nil
}

// The client's only endpoint is replaced, either while the client is in use or before its first
// call.
func TestClientDiscoversMembers(t *testing.T) {
	for name, options := range map[string][]client.Option{"members": nil, "idle": nil, "fixed endpoints": {client.WithFixedEndpoints()}} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				const before, after = "n1.invalid:7201", "n2.invalid:7201"
				store := leasetest.NewMemory(lease.NewSystemClock())
				servers := map[string]*grpc.Server{}
				nodes := map[string]*bufconn.Listener{before: bufconn.Listen(1 << 16), after: bufconn.Listen(1 << 16)}
				for addr, listener := range nodes {
					m := &member{backend: &backend{id: addr, store: store}, members: []*leasepb.Member{{Id: "n1", ApiAddr: before}, {Id: "n2", ApiAddr: after}}}
					m.leader.ID = addr
					m.leader.APIAddr = addr
					server := grpc.NewServer(grpc.UnaryInterceptor(m.intercept), grpc.WaitForHandlers(true))
					servers[addr] = server
					leasepb.RegisterLeaseServiceServer(server, m)
					leasepb.RegisterClusterServiceServer(server, m)
					served := make(chan struct{})
					go func() { defer close(served); _ = server.Serve(listener) }()
					defer func() { server.Stop(); <-served }()
				}
				var gone atomic.Bool
				c, err := client.Dial([]string{before}, append(options, client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
					if addr == before && gone.Load() {
						return nil, errors.New("connection refused")
					}
					return nodes[addr].DialContext(ctx)
				}))...)
				require.NoError(t, err, "dial")
				defer func() { _ = c.Close() }()
				get := func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					defer cancel()
					_, err := c.Get(ctx, lease.GetRequest{Key: testKey})
					return err
				}
				if name != "idle" {
					require.NoError(t, get(), "get")
				}
				time.Sleep(time.Second) // the client has learned the members

				gone.Store(true)
				servers[before].Stop()
				if err := get(); (err == nil) != (options == nil) {
					t.Errorf("Get after the endpoint was removed: %v, want success unless endpoints are fixed", err)
				}
			})
		})
	}
}
