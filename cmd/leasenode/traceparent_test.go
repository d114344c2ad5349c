package main

import (
	"bytes"
	"context"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
)

// tracedServer records the traceparent of each call.
type tracedServer struct {
	leasepb.UnimplementedLeaseServiceServer
	parents chan string
}

func (s tracedServer) Get(ctx context.Context, _ *leasepb.GetRequest) (*leasepb.Result, error) {
	for _, parent := range metadata.ValueFromIncomingContext(ctx, "traceparent") {
		s.parents <- parent
	}
	return &leasepb.Result{}, nil
}

func TestTraceparentIsPropagated(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := tracedServer{parents: make(chan string, 100)}
	server := grpc.NewServer()
	leasepb.RegisterLeaseServiceServer(server, s)
	served := make(chan struct{})
	go func() { defer close(served); _ = server.Serve(ln) }()
	defer func() { server.Stop(); <-served }()
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	var output bytes.Buffer
	run(t.Context(), process{
		name: "leasenode", args: []string{"get", "k", "--timeout", waitTimeout.String(), "--endpoints", ln.Addr().String()},
		env: []string{"TRACEPARENT=" + parent}, stdout: &output, stderr: &output, dial: dialCluster,
	})
	select {
	case got := <-s.parents:
		assert.Equal(t, parent, got, "traceparent")
	default:
		t.Errorf("no call came with a traceparent: %s", &output)
	}
}
