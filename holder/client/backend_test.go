package client_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.DiscardHandler)) // clients would warn of every injected fault
	goleak.VerifyTestMain(m)
}

// serveCall runs the handler and returns its response.
type serveCall func() (any, error)

// backend is a fake node: a real gRPC server on an in-memory store, which nodes may share.
type backend struct {
	leasepb.UnimplementedLeaseServiceServer
	leasepb.UnimplementedClusterServiceServer
	id     string
	addr   string
	store  lease.Store
	server *grpc.Server
	peers  []*backend // the other members, if it lists them

	mu     sync.Mutex
	leader wire.Leader
	calls  int
	ids    []string // request ID of each acquire
	waits  []int64  // wait of each acquire, in milliseconds
	// fault, if set, intercepts each call. n counts calls from 1.
	fault func(ctx context.Context, n int, serve serveCall) (any, error)
}

// maxStreams limits concurrent calls per connection. It is half a real node's limit, so that tests
// exceed it sooner.
const maxStreams = 500

// closedAddr refuses connections.
const closedAddr = "127.0.0.1:1"

// network connects nodes and clients in memory, so that they work in a synctest bubble. Time is virtual there, so a
// busy machine cannot make a deadline pass. No two listeners have the same address.
var (
	network   pipenet.Network
	listeners atomic.Int64
)

func listen(t *testing.T) (l net.Listener, addr string) {
	addr = fmt.Sprintf("node%d.invalid:7201", listeners.Add(1))
	l, err := network.Listen("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l, addr
}

func inMemory() client.Option {
	return client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) { return network.Dial(ctx, "tcp", addr) })
}

// startNode runs a node that names itself as the leader.
func startNode(t *testing.T, id string, store lease.Store) *backend {
	t.Helper()
	l, addr := listen(t)
	return serveNode(t, l, &backend{id: id, addr: addr, store: store})
}

// startInBubble runs n nodes on store, the first of which leads, and returns a client of them.
func startInBubble(t *testing.T, n int, store lease.Store, options ...client.Option) ([]*backend, *client.Client) {
	t.Helper()
	var nodes []*backend
	var addrs []string
	listeners := map[string]*bufconn.Listener{}
	for i := range n {
		id := string(rune('a' + i))
		addr := id + ".invalid:7201"
		addrs = append(addrs, addr)
		listeners[addr] = bufconn.Listen(1 << 16)
		nodes = append(nodes, serveNode(t, listeners[addr], &backend{id: id, addr: addr, store: store}))
		nodes[i].leader = nodes[0].leader
	}
	introduce(nodes)
	c, err := client.Dial(addrs, append(options, client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		return listeners[addr].DialContext(ctx)
	}))...)
	require.NoError(t, err, "dial")
	t.Cleanup(func() { _ = c.Close() })
	return nodes, c
}

// introduce makes each node list the others as members.
func introduce(nodes []*backend) {
	for i, b := range nodes {
		b.set(func() { b.peers = slices.Concat(nodes[:i], nodes[i+1:]) })
	}
}

// serveNode serves b on l until the test ends.
func serveNode(t *testing.T, l net.Listener, b *backend) *backend {
	t.Cleanup(b.serve(l))
	return b
}

// startExampleCluster runs a single node for the examples.
func startExampleCluster() (endpoints []string, stop func()) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	b := &backend{id: "a", addr: l.Addr().String(), store: leasetest.NewMemory(lease.NewSystemClock())}
	return []string{b.addr}, b.serve(l)
}

func (b *backend) serve(l net.Listener, options ...grpc.ServerOption) (stop func()) {
	b.leader = wire.Leader{ID: b.id, APIAddr: b.addr}
	b.server = grpc.NewServer(append(options, grpc.UnaryInterceptor(b.intercept), grpc.WaitForHandlers(true), grpc.MaxConcurrentStreams(maxStreams),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}))...)
	leasepb.RegisterLeaseServiceServer(b.server, b)
	leasepb.RegisterClusterServiceServer(b.server, b)
	served := make(chan struct{})
	go func() { defer close(served); _ = b.server.Serve(l) }()
	return func() { b.server.Stop(); <-served }
}

// startCluster runs n nodes on one store, the first of which leads.
func startCluster(t *testing.T, n int) (nodes []*backend, clock *leasetest.ManualClock) {
	t.Helper()
	clock = leasetest.NewManualClock(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC))
	store := leasetest.NewMemory(clock)
	for i := range n {
		nodes = append(nodes, startNode(t, string(rune('a'+i)), store))
		nodes[i].leader = nodes[0].leader
	}
	return nodes, clock
}

// set runs change under the node's mutex.
func (b *backend) set(change func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change()
}

// count returns how many calls the node has received, other than Status.
func (b *backend) count() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.calls
}

// intercept records each call, and passes it through b.fault if that is set.
func (b *backend) intercept(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	if _, lookup := req.(*leasepb.StatusRequest); lookup { // clients send these in the background
		return handle(ctx, req)
	}
	b.mu.Lock()
	b.calls++
	if r, ok := req.(*leasepb.AcquireRequest); ok {
		b.ids = append(b.ids, r.GetRequestId())
		b.waits = append(b.waits, int64(r.GetWaitMs()))
	}
	n, fault := b.calls, b.fault
	b.mu.Unlock()
	serve := func() (any, error) {
		resp, err := handle(ctx, req)
		if err != nil {
			return nil, wire.StatusOf(err, b.knownLeader()).Err()
		}
		return resp, nil
	}
	if fault == nil {
		return serve()
	}
	return fault(ctx, n, serve)
}

func (b *backend) knownLeader() wire.Leader {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.leader
}

func (b *backend) leaderProto() *leasepb.Leader { return wire.LeaderToProto(b.knownLeader()) }

func (b *backend) withLeader(r *leasepb.Result) *leasepb.Result {
	r.Leader = b.leaderProto()
	return r
}

func (b *backend) Acquire(ctx context.Context, p *leasepb.AcquireRequest) (*leasepb.Result, error) {
	poll, err := wire.PollFromProto(p)
	if err != nil {
		return nil, err
	}
	m := poll.Mutation
	a, err := b.store.Acquire(ctx, lease.AcquireRequest{Key: m.Key, Owner: m.Owner, TTL: m.TTL, RequestID: m.RequestID, Attributes: m.Attributes, Wait: poll.Wait})
	return b.withLeader(wire.MutationResultToProto(a)), err
}

func (b *backend) Renew(ctx context.Context, p *leasepb.RenewRequest) (*leasepb.Result, error) {
	m, err := wire.RenewFromProto(p)
	if err != nil {
		return nil, err
	}
	a, err := b.store.Renew(ctx, lease.RenewRequest{Key: m.Key, Session: m.Session, Owner: m.Owner, Epoch: m.Epoch, TTL: m.TTL})
	return b.withLeader(wire.MutationResultToProto(a)), err
}

func (b *backend) BatchRenew(ctx context.Context, p *leasepb.BatchRenewRequest) (*leasepb.BatchResponse, error) {
	reqs := make([]lease.RenewRequest, len(p.GetRenewals()))
	for i, r := range p.GetRenewals() {
		reqs[i] = lease.RenewRequest{Session: lease.SessionID(r.GetSession()), Key: r.GetKey(), Owner: r.GetOwner(), Epoch: r.GetEpoch(), TTL: time.Duration(r.GetTtlMs()) * time.Millisecond}
	}
	outcomes, err := b.store.BatchRenew(ctx, reqs)
	return &leasepb.BatchResponse{Leader: b.leaderProto(), Results: results(outcomes)}, err
}

func (b *backend) BatchRelease(ctx context.Context, p *leasepb.BatchReleaseRequest) (*leasepb.BatchResponse, error) {
	reqs := make([]lease.ReleaseRequest, len(p.GetReleases()))
	for i, r := range p.GetReleases() {
		reqs[i] = lease.ReleaseRequest{Key: r.GetKey(), Owner: r.GetOwner(), Epoch: r.GetEpoch(), To: r.GetTo(), Keep: time.Duration(r.GetKeepMs()) * time.Millisecond}
	}
	outcomes, err := b.store.BatchRelease(ctx, reqs)
	return &leasepb.BatchResponse{Leader: b.leaderProto(), Results: results(outcomes)}, err
}

func results(outcomes []lease.Outcome) []*leasepb.BatchResult {
	var all []*leasepb.BatchResult
	for _, o := range outcomes {
		result := wire.BatchResultToProto(o.Result)
		if o.Err != nil {
			result.Result = &leasepb.BatchResult_Error{Error: wire.FailureToProto(o.Err)}
		}
		all = append(all, result)
	}
	return all
}

func (b *backend) Release(ctx context.Context, p *leasepb.ReleaseRequest) (*leasepb.Result, error) {
	m, err := wire.ReleaseFromProto(p)
	if err != nil {
		return nil, err
	}
	a, err := b.store.Release(ctx, lease.ReleaseRequest{Key: m.Key, Owner: m.Owner, Epoch: m.Epoch, To: p.GetTo(), Keep: m.Keep})
	return b.withLeader(wire.MutationResultToProto(a)), err
}

func (b *backend) Forget(ctx context.Context, p *leasepb.ForgetRequest) (*leasepb.Result, error) {
	m, err := wire.ForgetFromProto(p)
	if err != nil {
		return nil, err
	}
	a, err := b.store.Forget(ctx, lease.ForgetRequest{Key: m.Key, Owner: m.Owner, Epoch: m.Epoch})
	return b.withLeader(wire.MutationResultToProto(a)), err
}

func (b *backend) Get(ctx context.Context, p *leasepb.GetRequest) (*leasepb.Result, error) {
	r, err := wire.GetFromProto(p)
	if err != nil {
		return nil, err
	}
	a, err := b.store.Get(ctx, r)
	return b.withLeader(wire.ReadResultToProto(a)), err
}

func (b *backend) List(ctx context.Context, p *leasepb.ListRequest) (*leasepb.ListResponse, error) {
	r, err := wire.ListFromProto(p)
	if err != nil {
		return nil, err
	}
	page, err := b.store.List(ctx, r)
	return wire.ListPageToProto(page), err
}

func (b *backend) History(ctx context.Context, p *leasepb.HistoryRequest) (*leasepb.HistoryResponse, error) {
	r, err := wire.HistoryFromProto(p)
	if err != nil {
		return nil, err
	}
	page, err := b.store.History(ctx, r)
	return wire.HistoryPageToProto(page), err
}

// Status returns fixed, arbitrary values, and lists this node and its peers.
func (b *backend) Status(context.Context, *leasepb.StatusRequest) (*leasepb.StatusResponse, error) {
	status := &leasepb.StatusResponse{
		ClusterId: "c", Leader: b.knownLeader().ID, Term: 3, NowMs: 5, DigestIndex: 8, Digests: map[string]string{b.id: "ff"},
		Members: []*leasepb.Member{{Id: b.id, PeerAddr: "p:1", ApiAddr: b.addr, Role: "leader", Healthy: true, AppliedIndex: 9}},
	}
	b.set(func() {
		for _, peer := range b.peers {
			status.Members = append(status.Members, &leasepb.Member{Id: peer.id, ApiAddr: peer.addr})
		}
	})
	return status, nil
}

func dial(t *testing.T, nodes ...*backend) *client.Client {
	t.Helper()
	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.addr)
	}
	return dialAddrs(t, addrs...)
}

// rarelyHedge is for tests that count calls. A client "hedges" a slow call by sending it to another node too.
func rarelyHedge() client.Option { return client.WithHedgeDelay(5 * time.Second) }

func dialAddrs(t *testing.T, addrs ...string) *client.Client {
	t.Helper()
	client, err := client.Dial(addrs, rarelyHedge(), inMemory())
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func timeoutContext(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// long is the timeout of calls that should succeed.
const long = 30 * time.Second

var acquireK = lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Second}

func mustAcquire(t *testing.T, c *client.Client, req lease.AcquireRequest) lease.Result {
	t.Helper()
	a, err := c.Acquire(timeoutContext(t, long), req)
	require.NoError(t, err)
	return a
}

// grants counts the acquires in the history of k.
func grants(t *testing.T, c *client.Client) int {
	t.Helper()
	page, err := c.History(timeoutContext(t, long), lease.HistoryRequest{Key: "k"})
	require.NoError(t, err)
	n := 0
	for _, e := range page.Entries {
		if e.Op == lease.OpAcquire {
			n++
		}
	}
	return n
}

func (b *backend) OpenSession(ctx context.Context, p *leasepb.OpenSessionRequest) (*leasepb.SessionResponse, error) {
	m, err := wire.OpenSessionFromProto(p)
	if err != nil {
		return nil, err
	}
	return b.sessionResponse(b.store.OpenSession(ctx, lease.OpenSessionRequest{Owner: m.Owner, TTL: m.TTL}))
}

func (b *backend) RenewSession(ctx context.Context, p *leasepb.RenewSessionRequest) (*leasepb.SessionResponse, error) {
	r, err := wire.RenewSessionFromProto(p)
	if err != nil {
		return nil, err
	}
	return b.sessionResponse(b.store.RenewSession(ctx, r))
}

func (b *backend) sessionResponse(r lease.SessionResult, err error) (*leasepb.SessionResponse, error) {
	response := wire.SessionResultToProto(r)
	response.Leader = b.leaderProto()
	return response, err
}
