package client_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// member is a backend that reports the cluster's members.
type member struct {
	*backend
	members []*leasepb.Member
	called  atomic.Bool
}

// Status implements leasepb.ClusterServiceServer. The first call fails, as does any that would ask other nodes.
func (m *member) Status(_ context.Context, request *leasepb.StatusRequest) (*leasepb.StatusResponse, error) {
	if !m.called.Swap(true) || !request.GetAddressesOnly() {
		return nil, lease.ErrUnavailable
	}
	return &leasepb.StatusResponse{Members: m.members}, nil
}

// serveMember serves a node that claims to be the leader, until stop is called.
func serveMember(l net.Listener, addr string, store lease.Store, members []*leasepb.Member) (stop func()) {
	m := &member{backend: &backend{id: addr, store: store}, members: members}
	m.leader.ID = addr
	m.leader.APIAddr = addr
	server := grpc.NewServer(grpc.UnaryInterceptor(m.intercept), grpc.WaitForHandlers(true))
	leasepb.RegisterLeaseServiceServer(server, m)
	leasepb.RegisterClusterServiceServer(server, m)
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = server.Serve(l)
	}()
	return func() {
		server.Stop()
		<-served
	}
}

// The client's only endpoint is n1, which goes away. Calls then succeed only if the client has discovered n2.
func TestClientDiscoversMembers(t *testing.T) {
	const n1, n2 = "n1.invalid:7201", "n2.invalid:7201"
	members := []*leasepb.Member{{Id: "n1", ApiAddr: n1}, {Id: "n2", ApiAddr: n2}}
	for name, tc := range map[string]struct {
		options []client.Option
		idle    bool // the client makes no call while n1 is up
		wantErr bool
	}{
		"members":         {},
		"idle":            {idle: true},
		"fixed endpoints": {options: []client.Option{client.WithFixedEndpoints()}, wantErr: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := leasetest.NewMemory(lease.NewSystemClock())
				listeners := map[string]*bufconn.Listener{n1: bufconn.Listen(1 << 16), n2: bufconn.Listen(1 << 16)}
				stopN1 := serveMember(listeners[n1], n1, store, members)
				defer stopN1()
				stopN2 := serveMember(listeners[n2], n2, store, members)
				defer stopN2()

				var gone atomic.Bool
				dial := func(ctx context.Context, addr string) (net.Conn, error) {
					if addr == n1 && gone.Load() {
						return nil, errors.New("connection refused")
					}
					return listeners[addr].DialContext(ctx)
				}
				c, err := client.Dial([]string{n1}, append(tc.options, client.WithDialer(dial))...)
				require.NoError(t, err, "dial")
				defer func() { _ = c.Close() }()

				get := func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					defer cancel()
					_, err := c.Get(ctx, lease.GetRequest{Key: testKey})
					return err
				}
				if !tc.idle {
					require.NoError(t, get(), "get")
				}
				time.Sleep(time.Second) // the client has learned the members

				gone.Store(true)
				stopN1()
				if err := get(); (err != nil) != tc.wantErr {
					t.Errorf("Get after the endpoint was removed: %v, want an error: %t", err, tc.wantErr)
				}
			})
		})
	}
}
