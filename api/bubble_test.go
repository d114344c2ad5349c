package api_test

import (
	"cmp"
	"context"
	"net"
	"strconv"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// startInBubble runs a leader with an event log whose connections are made of memory, so that
// the time of a synctest bubble goes on. It has to be called in one. Change is done before
// anything runs.
func startInBubble(t *testing.T, bounds eventlog.Limits, times watch.Options, change func(*fakeNode)) *bubbled {
	t.Helper()
	f := &fakeNode{id: "n1", now: lease.InstantFromMillis(1_000_000), reading: lease.InstantFromMillis(1_000_000), leads: true, leader: api.Leader{ID: "n1", APIAddr: "n1:7201"}, peers: map[string]grpc.ClientConnInterface{}}
	f.eventLog = eventlog.Open(eventLogState{f}, bounds)
	change(f)
	node := api.Config{ID: f.id, APIAddr: "n1:7201", Backend: f.backend, Peers: f, Logger: hclog.NewNullLogger(), Rejections: api.NewRejectionLog(), Calls: api.NewCallBudget(cmp.Or(f.callBudget, 1<<30)), Watch: times, ResponseBudget: f.answerBudget}
	node.Access = f.access
	n := &bubbled{node: node, running: &running{fakeNode: f, registry: prometheus.NewRegistry()}, t: t, listener: bufconn.Listen(256 << 10)}
	server, err := api.NewPublicServer(node, api.NewHealth(node), n.registry)
	if err != nil {
		t.Fatal(err)
	}
	n.server = server
	served := make(chan struct{})
	go func() { defer close(served); _ = server.Serve(&addressed{Listener: n.listener}) }()
	t.Cleanup(func() { server.Stop(); <-served; f.eventLog.Close() })
	return n
}

// startPairInBubble is startPair with in-memory connections. Call it in a bubble.
func startPairInBubble(t *testing.T) (leader, follower *running) {
	t.Helper()
	named := api.Leader{ID: "n1", APIAddr: "n1:7201"}
	leader = startWith(t, "n1", func(f *fakeNode, _ *api.Config) {
		f.network, f.leader, f.leads = memoryNetwork{}, named, true
	})
	follower = startWith(t, "n2", func(f *fakeNode, _ *api.Config) {
		f.network, f.leader, f.peers["n1"] = leader.network, named, leader.streamed(t, leader.peer)
	})
	awaitReady(t, follower)
	return leader, follower
}

// memoryNetwork has in-memory listeners by address. A nil network uses loopback TCP instead.
type memoryNetwork map[string]*bufconn.Listener

func (m memoryNetwork) listen(t *testing.T) (l net.Listener, addr string) {
	t.Helper()
	if m != nil {
		addr = strconv.Itoa(len(m))
		m[addr] = bufconn.Listen(256 << 10)
		return m[addr], addr
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l, l.Addr().String()
}

func (m memoryNetwork) connect(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	if m == nil {
		return connect(t, addr)
	}
	l := m[addr]
	return connect(t, addr, grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
}

// addressed has each connection come from an address of its own.
type addressed struct {
	net.Listener
	accepted byte
}

func (l *addressed) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	l.accepted++
	return addressedConn{conn, net.TCPAddr{IP: net.IPv4(10, 0, 0, l.accepted), Port: 1}}, err
}

type addressedConn struct {
	net.Conn
	from net.TCPAddr
}

func (c addressedConn) RemoteAddr() net.Addr { return &c.from }

type bubbled struct {
	*running
	node     api.Config
	server   *api.PublicServer
	t        *testing.T
	listener *bufconn.Listener
}

// client returns a client on a connection of its own, with windows of 64 KiB.
func (n *bubbled) client() (leasepb.LeaseServiceClient, *grpc.ClientConn) {
	n.t.Helper()
	conn, err := grpc.NewClient("passthrough:///n1", append(
		callstream.DialOptions(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(64<<10),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return n.listener.DialContext(ctx) }),
	)...)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = conn.Close() })
	return leasepb.NewLeaseServiceClient(conn), conn
}

// begin begins a watch that the caller may leave unread.
func (n *bubbled) begin(client leasepb.LeaseServiceClient, req *leasepb.WatchRequest) (grpc.ServerStreamingClient[leasepb.WatchResponse], context.CancelFunc) {
	n.t.Helper()
	ctx, cancel := context.WithCancel(n.t.Context())
	n.t.Cleanup(cancel)
	stream, err := client.Watch(ctx, req)
	if err != nil {
		n.t.Fatal(err)
	}
	return stream, cancel
}
