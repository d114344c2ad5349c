package api_test

import (
	"cmp"
	"context"
	"net"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/state/eventlog"
)

// This file starts a leader for tests that need several clients. Unlike on the nodes of fake_test.go, each connection
// comes from another address.

// startInBubble runs a leader with in-memory connections: a real gRPC server on a fakeNode, which stands in for Raft
// and the state. limits and options configure its event log and its watches, and change can adjust the fakeNode before
// the server starts. Call it in a bubble.
func startInBubble(t *testing.T, limits eventlog.Limits, options watch.Options, change func(*fakeNode)) *bubbleNode {
	t.Helper()
	f := &fakeNode{
		id:      "n1",
		now:     protocol.InstantFromMillis(1_000_000),
		reading: protocol.InstantFromMillis(1_000_000),
		leads:   true,
		leader:  api.Leader{ID: "n1", APIAddr: "n1:7201"},
		peers:   map[string]grpc.ClientConnInterface{},
	}
	f.eventLog = eventlog.Open(eventLogState{f}, limits)
	change(f)

	node := api.Config{
		ID:             f.id,
		APIAddr:        "n1:7201",
		Backend:        f.backend,
		Peers:          f,
		Logger:         hclog.NewNullLogger(),
		Calls:          api.NewCallBudget(cmp.Or(f.callBudget, 1<<30)),
		Watch:          options,
		ResponseBudget: f.responseBudget,
		Access:         f.access,
	}
	n := &bubbleNode{
		testNode: &testNode{fakeNode: f, registry: prometheus.NewRegistry()},
		node:     node,
		t:        t,
		listener: bufconn.Listen(256 << 10),
	}
	server, err := api.NewPublicServer(node, api.NewHealth(node), n.registry)
	require.NoError(t, err)
	n.server = server
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = server.Serve(&addressedListener{Listener: n.listener})
	}()
	t.Cleanup(func() {
		server.Stop()
		<-served
		f.eventLog.Close()
	})
	return n
}

// addressedListener gives each connection a distinct source address. A node without an access policy tells clients
// apart by their address, so each connection counts as a separate client.
type addressedListener struct {
	net.Listener
	accepted byte
}

func (l *addressedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	l.accepted++
	return addressedConn{conn, net.TCPAddr{IP: net.IPv4(10, 0, 0, l.accepted), Port: 1}}, err
}

type addressedConn struct {
	net.Conn
	from net.TCPAddr
}

func (c addressedConn) RemoteAddr() net.Addr { return &c.from }

// bubbleNode is a leader from startInBubble. It has no connections until the test calls client.
type bubbleNode struct {
	*testNode
	node     api.Config
	server   *api.PublicServer
	t        *testing.T
	listener *bufconn.Listener
}

// client returns a client on a new connection. Each of its streams accepts 64 KiB without being read. The rest
// of a larger response stays in the node's memory.
func (n *bubbleNode) client() (leasepb.LeaseServiceClient, *grpc.ClientConn) {
	n.t.Helper()
	conn, err := grpc.NewClient("passthrough:///n1", append(
		callstream.DialOptions(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(64<<10),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return n.listener.DialContext(ctx) }),
	)...)
	require.NoError(n.t, err)
	n.t.Cleanup(func() { _ = conn.Close() })
	return leasepb.NewLeaseServiceClient(conn), conn
}

// startWatch starts a watch that the caller may leave unread.
func (n *bubbleNode) startWatch(client leasepb.LeaseServiceClient, req *leasepb.WatchRequest) (grpc.ServerStreamingClient[leasepb.WatchResponse], context.CancelFunc) {
	n.t.Helper()
	ctx, cancel := context.WithCancel(n.t.Context())
	n.t.Cleanup(cancel)
	stream, err := client.Watch(ctx, req)
	require.NoError(n.t, err)
	return stream, cancel
}
