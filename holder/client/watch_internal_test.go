package client

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// oneUpdateNode sends each watch one update.
type oneUpdateNode struct {
	leasepb.UnimplementedLeaseServiceServer
}

func (oneUpdateNode) Watch(_ *leasepb.WatchRequest, stream leasepb.LeaseService_WatchServer) error {
	return stream.Send(wire.UpdateToProto(lease.WatchUpdate{Position: lease.Position{ClusterID: "c", Index: 1}}))
}

// The idle timer can fire just as an update arrives. If the caller then leaves its loop, the watch must not
// yield again, because Go would panic.
func TestWatchStopsAtBreakDespiteIdleTimeout(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer(grpc.WaitForHandlers(true))
	leasepb.RegisterLeaseServiceServer(server, oneUpdateNode{})
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	defer serving.Wait()
	defer server.Stop()

	c, err := Dial([]string{listener.Addr().String()})
	require.NoError(t, err)
	defer func() { _ = c.Close() }()

	ctx, stop := context.WithTimeout(t.Context(), polltest.Limit())
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	require.NotPanics(t, func() {
		for _, err := range c.Watch(ctx, lease.WatchRequest{}) {
			require.NoError(t, err)
			cancel(errIdle) // as the timer does
			break
		}
	})
}
