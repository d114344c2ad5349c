package api_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeNode fakes the consensus, state and peers of one node. The gRPC servers around it are real.
//
// Tests set its fields directly, inside locked. By default, every mutation succeeds without changing records. A
// function field such as propose replaces the method of the same name.
type fakeNode struct {
	id      string
	queries atomic.Int64 // the calls whose result a read returns

	mu        sync.Mutex
	leads     bool
	leader    api.Leader
	members   []api.Member
	reading   lease.Instant // the leader's current time; Tick copies it to now
	propose   func(ctx context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error)
	confirm   func(ctx context.Context) error
	tick      func(ctx context.Context) error
	wait      func(ctx context.Context, poll protocol.Poll) (lease.Result, error)
	releaseTo func(ctx context.Context, m protocol.Mutation, to string) (lease.Result, error)
	ticks     int                 // the calls of Tick so far
	counted   []string            // the flow of each call of CountRequest
	proposed  []protocol.Mutation // the arguments of Propose so far

	now       lease.Instant  // the time in the last applied log entry
	records   []lease.Record // sorted by key
	entries   []lease.HistoryEntry
	digests   []query.Digest
	eventLog  *eventlog.Log
	afterList func() // called after each page
	onLeader  func() // called once, by Leader
	applied   uint64

	peers  map[string]grpc.ClientConnInterface
	dialed []string // the arguments of Conn

	network *pipenet.Loopback // the node's own; nil for TCP

	// Only startInBubble uses these. The budgets are in bytes, and 0 selects a default.
	responseBudget int
	access         *access.Control
	callBudget     uint64
}

// locked runs change with the node's lock held.
func (f *fakeNode) locked(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func (f *fakeNode) Propose(ctx context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
	f.mu.Lock()
	f.proposed = append(f.proposed, ms...)
	propose, now := f.propose, f.now
	f.mu.Unlock()
	if propose != nil {
		return propose(ctx, ms)
	}
	outcomes := make([]protocol.Outcome, len(ms))
	for i, m := range ms {
		outcomes[i].Result = lease.Result{
			Record: lease.Record{
				Key:        m.Key,
				Owner:      m.Owner,
				Epoch:      max(m.Epoch, 1),
				LeaseUntil: now.Add(m.TTL),
				Attributes: m.Attributes,
			},
			Now:       now,
			Remaining: m.TTL,
			Changed:   true,
		}
		if m.Op == protocol.OpOpenSession || m.Op == protocol.OpRenewSession {
			outcomes[i] = protocol.Outcome{Session: &lease.SessionResult{Session: lease.Session{ID: 1, Identity: m.Identity}}}
		}
	}
	return outcomes, nil
}

func (f *fakeNode) Wait(ctx context.Context, poll protocol.Poll) (lease.Result, error) {
	return f.wait(ctx, poll)
}

func (f *fakeNode) Waiters(lease.WaitersRequest) (lease.WaitersPage, error) {
	f.queries.Add(1)
	return lease.WaitersPage{}, nil
}

func (f *fakeNode) ReleaseTo(ctx context.Context, m protocol.Mutation, to string) (lease.Result, error) {
	return f.releaseTo(ctx, m, to)
}

func (f *fakeNode) ConfirmLeadership(ctx context.Context) error {
	f.mu.Lock()
	confirm := f.confirm
	f.mu.Unlock()
	if confirm != nil {
		return confirm(ctx)
	}
	return nil
}

func (f *fakeNode) CountRequest(ctx context.Context) {
	f.locked(func() { f.counted = append(f.counted, flow.Of(ctx)) })
}

func (f *fakeNode) Tick(ctx context.Context) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ticks++
	if f.tick != nil {
		return f.tick(ctx)
	}
	f.now = max(f.now, f.reading)
	return nil
}

func (f *fakeNode) Reading() (lease.Instant, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.reading, f.leads
}

func (f *fakeNode) IsLeader() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.leads
}

func (f *fakeNode) Leader() api.Leader {
	f.mu.Lock()
	if onLeader := f.onLeader; onLeader != nil {
		f.onLeader = nil
		f.mu.Unlock()
		onLeader()
		f.mu.Lock()
	}
	defer f.mu.Unlock()
	return f.leader
}

func (f *fakeNode) MissingPeers() []string { return nil }

func (f *fakeNode) Pending() []api.PendingNode { return nil }

func (f *fakeNode) Settings() map[string]uint64 {
	f.queries.Add(1)
	return nil
}

func (f *fakeNode) ChangeSettings(context.Context, map[string]uint64) (map[string]uint64, error) {
	return nil, nil
}

func (f *fakeNode) Restore(context.Context, []byte) (lease.RestoreProgress, error) {
	return lease.RestoreProgress{}, nil
}

func (f *fakeNode) ChangeMember(context.Context, lease.MemberChange) error { return nil }

func (f *fakeNode) Mismatches() []string { return nil }

func (f *fakeNode) Members() []api.Member {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.members
}

func (f *fakeNode) Term() uint64                { return 7 }
func (f *fakeNode) RestoredFrom(id string) bool { return id == "c-0" }

func (f *fakeNode) ClusterID() string { return "c-1" }

func (f *fakeNode) Get(key string) (query.View, error) {
	f.queries.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, r := range f.records {
		if r.Key == key {
			return query.View{Record: r, Now: f.now, Index: f.applied}, nil
		}
	}
	return query.View{Record: lease.Record{Key: key}, Now: f.now, Index: f.applied}, nil
}

// DryRun lets a mutation succeed if it names an unexpired lease.
func (f *fakeNode) DryRun(m protocol.Mutation) (protocol.Outcome, error) {
	view, err := f.Get(m.Key)
	if view.Record.Owner != m.Owner || view.Record.Epoch != m.Epoch {
		return protocol.Outcome{Err: &lease.LostError{}}, err
	}
	return protocol.Outcome{Result: lease.Result{Changed: !view.Record.ExpiredAt(view.Now)}}, err
}

func (f *fakeNode) List(q query.List) (query.ListView, error) {
	f.queries.Add(1)
	f.mu.Lock()
	if f.afterList != nil {
		defer f.afterList()
	}
	defer f.mu.Unlock()
	view := query.ListView{Now: f.now, Next: q.After, Index: f.applied}
	for _, r := range f.records {
		switch {
		case r.Key <= q.After || !strings.HasPrefix(r.Key, q.Prefix) || (q.Selection == lease.HeldOnly && r.ExpiredAt(f.now)):
			continue
		case len(view.Records) == q.Limit:
			view.More = true
			return view, nil
		}
		view.Records = append(view.Records, r)
		view.Next = r.Key
	}
	return view, nil
}

func (f *fakeNode) History(q query.History) (query.HistoryView, error) {
	f.queries.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	view := query.HistoryView{Next: q.After}
	for _, e := range f.entries {
		switch {
		case e.Index <= q.After.Index || (q.Key != "" && e.Key != q.Key):
			continue
		case len(view.Entries) == q.Limit:
			view.More = true
			return view, nil
		}
		view.Entries, view.Next = append(view.Entries, e), query.OpPosition{Index: e.Index}
	}
	return view, nil
}

func (f *fakeNode) Session(id lease.SessionID) (lease.Session, bool) {
	if id != forbiddenSession {
		return lease.Session{}, false
	}
	return lease.Session{ID: id, Owner: "o", Identity: "worker"}, true
}

func (f *fakeNode) Sessions(lease.SessionsRequest) (lease.SessionsPage, error) {
	f.queries.Add(1)
	return lease.SessionsPage{}, nil
}

func (f *fakeNode) Detached(lease.SessionResult) ([]string, error) { return nil, nil }

// backloggedSession is the only session that has lost keys without its holder having acknowledged that.
const backloggedSession = 99

func (f *fakeNode) Unacknowledged(id lease.SessionID, _ uint64) uint64 {
	if id == backloggedSession {
		return protocol.MaxDetachedKeys
	}
	return 0
}

// forbiddenSession belongs to the client of startWithPolicy, and has a key that this client may not hold.
const forbiddenSession = 98

func (f *fakeNode) NextAttached(id lease.SessionID, from string) (string, bool, error) {
	return "jobs/1", id == forbiddenSession && from <= "jobs/1", nil
}

func (f *fakeNode) Clock() (now, latestEnd lease.Instant) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.now, 0
}

func (f *fakeNode) Keys() uint64 { return 3 }

func (f *fakeNode) LiveSessions() int { return 0 }

func (f *fakeNode) MaxKeys() uint64 { return 10_000_000 }

func (f *fakeNode) Restoring() (time.Duration, bool) { return 0, false }

func (f *fakeNode) AppliedIndex() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.applied
}

func (f *fakeNode) Digests() []query.Digest {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.digests)
}

func (f *fakeNode) backend() api.Backend { return api.Backend{Consensus: f, State: f} }

func (f *fakeNode) EventLog() api.EventLog {
	if f.eventLog == nil {
		return nil
	}
	return f.eventLog
}

func (f *fakeNode) Conn(id string) (grpc.ClientConnInterface, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dialed = append(f.dialed, id)
	if conn, ok := f.peers[id]; ok {
		return conn, nil
	}
	return nil, errors.New("no address")
}

// testNode is a node's two servers, and clients of them.
type testNode struct {
	*fakeNode
	leases   leasepb.LeaseServiceClient // uses call streams, like the Go client
	public   *grpc.ClientConn
	peer     *grpc.ClientConn
	peerStop func() // stops the peer server and closes its connections
	gateway  *api.Gateway
	health   *api.Health
	registry *prometheus.Registry
}

// start runs a node without a leader or peers. Its clock is at 1,000,000 ms, and it has applied 42 entries. Its
// cluster, "c-1", is in term 7, and has the voters n1 and n2 and the learner n3. Its connections are in memory, so
// that the test can run on the fake clock.
func start(t *testing.T, id string) *testNode {
	t.Helper()
	return startWith(t, id, func(*fakeNode, *api.Config) {})
}

// startWith is like start, but first calls change.
func startWith(t *testing.T, id string, change func(*fakeNode, *api.Config)) *testNode {
	t.Helper()
	f := &fakeNode{
		id:      id,
		network: new(pipenet.Loopback),
		applied: 42,
		now:     protocol.InstantFromMillis(1_000_000),
		reading: protocol.InstantFromMillis(1_000_000),
		peers:   map[string]grpc.ClientConnInterface{},
	}
	f.members = []api.Member{
		{ID: "n1", PeerAddr: "p1:1", Role: api.RoleVoter},
		{ID: "n2", PeerAddr: "p2:1", Role: api.RoleVoter},
		{ID: "n3", PeerAddr: "p3:1", Role: api.RoleLearner},
	}
	node := api.Config{
		ID:      id,
		APIAddr: id + ":7201",
		Backend: f.backend,
		Peers:   f,
		Logger:  hclog.NewNullLogger(),
		Calls:   api.NewCallBudget(1 << 30),
	}
	// Queries to peers time out after half a second, unless the node has measured slow round trips. Report one to a
	// made-up node, which raises the timeout to over 8 s.
	node.Condition = func() api.Condition {
		return api.Condition{RoundTrips: map[string]time.Duration{"distant": 4 * time.Second}}
	}
	change(f, &node)
	r := &testNode{fakeNode: f, health: api.NewHealth(node), registry: prometheus.NewRegistry()}
	public, err := api.NewPublicServer(node, r.health, r.registry)
	require.NoError(t, err)
	r.gateway = public.Gateway
	peer := api.NewPeerServer(node, public)
	r.peerStop = peer.Stop
	r.public, r.peer = f.serve(t, portServer{public}), f.serve(t, peer)
	r.leases = leasepb.NewLeaseServiceClient(f.streamed(t, r.public))
	r.health.Start()
	t.Cleanup(r.health.Close)
	return r
}

// portServer serves gRPC behind an [api.Port], as a node does.
type portServer struct{ *api.PublicServer }

func (s portServer) Serve(l net.Listener) error {
	return s.Server.Serve(api.OpenPort(l, s.Gateway, nil).GRPC())
}

type grpcServer interface {
	Serve(l net.Listener) error
	Stop()
}

// serve runs server on the node's network until the test ends, and connects to it.
func (f *fakeNode) serve(t *testing.T, server grpcServer) *grpc.ClientConn {
	t.Helper()
	l := f.listen(t)
	served := make(chan struct{})
	go func() { defer close(served); _ = server.Serve(l) }()
	t.Cleanup(func() { server.Stop(); <-served })
	return f.connect(t, l.Addr().String())
}

// listen opens a port on the node's network.
func (f *fakeNode) listen(t *testing.T) net.Listener {
	t.Helper()
	listen := f.network.Listen
	if f.network == nil {
		listen = func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }
	}
	l, err := listen("127.0.0.1:0")
	require.NoError(t, err)
	return l
}

func (f *fakeNode) dialContext(ctx context.Context, addr string) (net.Conn, error) {
	if f.network == nil {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	return f.network.Dial(ctx, addr)
}

// dial returns a plain connection to addr on the node's network. It closes when the test ends.
func (f *fakeNode) dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	conn, err := f.dialContext(t.Context(), addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// httpClient returns a client on the node's network.
func (f *fakeNode) httpClient() *http.Client {
	dial := func(ctx context.Context, _, addr string) (net.Conn, error) { return f.dialContext(ctx, addr) }
	return &http.Client{Transport: &http.Transport{DialContext: dial}}
}

// connect is the function connect on the node's network.
func (f *fakeNode) connect(t *testing.T, addr string, options ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	return connect(t, addr, append(options, grpc.WithContextDialer(f.dialContext))...)
}

// addrOf returns the address that conn dials.
func addrOf(conn *grpc.ClientConn) string {
	return strings.TrimPrefix(conn.Target(), "passthrough:///")
}

// connect dials addr with the options of a peer connection.
func connect(t *testing.T, addr string, options ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	options = append(append(callstream.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials())), options...)
	conn, err := grpc.NewClient("passthrough:///"+addr, options...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// streamed returns a connection to the target of conn that uses a call stream.
func (f *fakeNode) streamed(t *testing.T, conn *grpc.ClientConn) *callstream.Conn {
	t.Helper()
	b := callstream.Over(f.connect(t, addrOf(conn)))
	t.Cleanup(func() { _ = b.Close() })
	return b
}

// startLeader runs a leader.
func startLeader(t *testing.T) *testNode {
	n := start(t, "n1")
	n.locked(func() { n.leads, n.leader = true, api.Leader{ID: "n1", APIAddr: "n1:7201"} })
	awaitReady(t, n)
	return n
}

// awaitReady waits until n is ready. Until then, n calls ConfirmLeadership on the leader, which some
// tests block.
func awaitReady(t *testing.T, n *testNode) {
	t.Helper()
	polltest.Eventually(t, 20*time.Second, "the node is ready", func() bool { return n.health.NotReady() == nil })
}

// startPair runs a leader, n1, and a follower, n2, that knows it.
func startPair(t *testing.T) (leader, follower *testNode) {
	leader, follower = startLeader(t), start(t, "n2")
	follower.locked(func() {
		follower.leader, follower.peers["n1"] = api.Leader{ID: "n1", APIAddr: "n1:7201"}, leader.streamed(t, leader.peer)
	})
	awaitReady(t, follower)
	return leader, follower
}

// testContext returns a context with a generous timeout.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	t.Cleanup(cancel)
	return ctx
}

// at returns a time on the cluster clock. The clock of a new node is at(1_000_000).
func at(ms int64) lease.Instant { return protocol.InstantFromMillis(ms) }

func renewal(key string) *leasepb.RenewRequest {
	return &leasepb.RenewRequest{Key: key, Owner: "o", Epoch: 1, TtlMs: 1000}
}

// wantCode checks the lease error code of a failed call.
func wantCode(t *testing.T, err error, effect wire.Effect, want lease.Code) {
	t.Helper()
	if got := lease.CodeOf(wire.FromCall(err, effect)); got != want || !wire.IsServerStatus(err) {
		t.Errorf("got %q (%v), want %s", got, err, want)
	}
}
