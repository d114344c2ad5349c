package raftnet_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// Most tests of this package run a cluster in a synctest bubble: real nodes and state machines,
// with in-memory logs and an in-memory network whose directed links can be cut or delayed.
//
// Time in a bubble is virtual. It advances only when all goroutines are blocked, so sleeps cost nothing, and
// tests can assert exact durations.

type link struct{ from, to raft.ServerID }

// network holds the faults of each link. A cut link loses messages, and a held one keeps them until its channel
// is closed.
type network struct {
	mu    sync.Mutex
	cut   map[link]bool
	held  map[link]chan struct{}
	delay map[link]time.Duration
	// The failure detector's pings use connections of their own, not raft's transport.
	ports    map[raft.ServerID]*pingPort
	conns    map[link]net.Conn
	rejected map[link]bool // such connections are refused
}

func newNetwork() *network {
	return &network{
		cut: map[link]bool{}, held: map[link]chan struct{}{}, delay: map[link]time.Duration{},
		ports: map[raft.ServerID]*pingPort{}, conns: map[link]net.Conn{}, rejected: map[link]bool{},
	}
}

// pass waits while the link holds messages, and then reports whether it delivers them.
func (n *network) pass(l link) bool {
	n.mu.Lock()
	held, delay := n.held[l], n.delay[l]
	n.mu.Unlock()
	time.Sleep(delay)
	if held != nil {
		<-held
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.cut[l]
}

// hold holds back all messages of the links until the returned function is called.
func (n *network) hold(links ...link) (release func()) {
	gate := make(chan struct{})
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range links {
		n.held[l] = gate
	}
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		for _, l := range links {
			delete(n.held, l)
		}
		close(gate)
	}
}

var errPartitioned = errors.New("the link is cut")

// memTransport is raft's in-memory transport, over the links of network.
type memTransport struct {
	*raft.InmemTransport
	id  raft.ServerID
	net *network
	// entryDelay is added to requests with entries.
	entryDelay atomic.Int64
}

func (*memTransport) SetTermFunc(func() uint64) {}
func (*memTransport) CancelRequests()           {}

// over makes call if the link to the peer works, and returns its result if the link back works too. A lost
// message fails after a short timeout.
func (t *memTransport) over(to raft.ServerID, call func() error) error {
	if !t.net.pass(link{t.id, to}) {
		time.Sleep(200 * time.Millisecond)
		return errPartitioned
	}
	err := call()
	if !t.net.pass(link{to, t.id}) {
		time.Sleep(200 * time.Millisecond)
		return errPartitioned
	}
	return err
}

func (t *memTransport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if len(args.Entries) > 0 {
		time.Sleep(time.Duration(t.entryDelay.Load()))
	}
	return t.over(id, func() error { return t.InmemTransport.AppendEntries(id, target, args, resp) })
}

func (t *memTransport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	return t.over(id, func() error { return t.InmemTransport.RequestVote(id, target, args, resp) })
}

func (t *memTransport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	return t.over(id, func() error { return t.InmemTransport.RequestPreVote(id, target, args, resp) })
}

func (t *memTransport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	return t.over(id, func() error { return t.InmemTransport.InstallSnapshot(id, target, args, resp, data) })
}

func (t *memTransport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	return t.over(id, func() error { return t.InmemTransport.TimeoutNow(id, target, args, resp) })
}

// slowLog is a log whose writes can be made slow, or to hang.
type slowLog struct {
	raft.LogStore
	raft.StableStore
	delay atomic.Int64
	mu    sync.Mutex
	gate  chan struct{} // if not nil, writes wait until it is closed
}

// wait holds up one write.
func (s *slowLog) wait() {
	s.mu.Lock()
	gate := s.gate
	s.mu.Unlock()
	if gate != nil {
		<-gate
	}
	time.Sleep(time.Duration(s.delay.Load()))
}

func (s *slowLog) SetUint64(key []byte, value uint64) error {
	s.wait()
	return s.StableStore.SetUint64(key, value)
}

func (s *slowLog) StoreLogs(logs []*raft.Log) error {
	s.wait()
	return s.LogStore.StoreLogs(logs)
}

func (s *slowLog) Append(logs []*raft.Log, accepted func()) error {
	accepted()
	return s.StoreLogs(logs)
}

func (s *slowLog) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

// hang makes writes wait until the returned function is called.
func (s *slowLog) hang() (resume func()) {
	gate := make(chan struct{})
	s.mu.Lock()
	s.gate = gate
	s.mu.Unlock()
	return func() {
		s.mu.Lock()
		s.gate = nil
		s.mu.Unlock()
		close(gate)
	}
}

// member is a node, with the handles through which a test inspects it or injects faults.
type member struct {
	*raftnet.Node
	config   raftnet.Config
	id       raft.ServerID
	fsm      *fsm.FSM
	log      *slowLog
	abstains *atomic.Bool // keeps it from campaigning, as a full disk would
	cpuDelay atomic.Int64 // how long it takes to yield
	registry *prometheus.Registry
	net      raftnet.Transport // for requests that a test sends in its name
}

func (m *member) yield() { time.Sleep(time.Duration(m.cpuDelay.Load())) }

type cluster struct {
	t       *testing.T
	net     *network
	members []*member
	change  func(*raftnet.Config) // of each member; may be nil
}

// openCluster starts n nodes, n0 and so on. Close it inside the bubble.
func openCluster(t *testing.T, n int) *cluster {
	t.Helper()
	return openClusterWith(t, n, nil)
}

// openClusterWith is openCluster with another configuration.
func openClusterWith(t *testing.T, n int, change func(*raftnet.Config)) *cluster {
	t.Helper()
	c := &cluster{t: t, net: newNetwork(), change: change}
	var table peer.Table
	transports := make([]*memTransport, n)
	for i := range n {
		id := fmt.Sprintf("n%d", i)
		table = append(table, peer.Member{ID: id, Addr: id, Incarnation: id})
		_, inner := raft.NewInmemTransportWithTimeout(raft.ServerAddress(id), peer.DefaultTimeout)
		transports[i] = &memTransport{InmemTransport: inner, id: raft.ServerID(id), net: c.net}
	}
	for _, a := range transports {
		for _, b := range transports {
			if a != b {
				a.Connect(raft.ServerAddress(b.id), b.InmemTransport)
			}
		}
	}
	for i, transport := range transports {
		c.members = append(c.members, c.openMember(table, table[i].ID, transport))
	}
	return c
}

// openMember starts the node id of the initial members in table, on an empty in-memory log.
func (c *cluster) openMember(table peer.Table, id string, transport raftnet.Transport) *member {
	t := c.t
	t.Helper()
	dir := t.TempDir()
	identity, err := peer.OpenIdentity(dir, id)
	require.NoError(t, err)
	identity.Incarnation = id
	require.NoError(t, identity.Join(peer.InitialMembership(table), fsm.DefaultSettings()))
	store := raft.NewInmemStore()
	log := &slowLog{LogStore: store, StableStore: store}
	stores := raftnet.Stores{Logs: log, Stable: log, Snapshots: raft.NewInmemSnapshotStore()}
	require.NoError(t, raftnet.InitLog(identity, stores))
	state, err := fsm.Open(fsm.Config{
		Dir:       dir,
		Logger:    hclog.NewNullLogger(),
		OnFailure: func(err error) { t.Errorf("%s: unexpected state machine failure: %v", id, err) },
	})
	require.NoError(t, err)
	m := &member{
		id:       raft.ServerID(id),
		fsm:      state,
		log:      log,
		abstains: &atomic.Bool{},
		registry: prometheus.NewRegistry(),
		net:      transport,
	}
	config := raftnet.Config{
		ID:        id,
		Settings:  fsm.DefaultSettings(),
		FSM:       state,
		Transport: transport,
		Peers:     c.net.listen(m.id),
		Stores:    stores,
		Abstain:   m.abstains.Load,
		Clock:     lease.NewSystemClock(),
		Yield:     m.yield,
		Tuning:    raftnet.DefaultTuning(),
		Logger:    hclog.NewNullLogger(),
		Metrics:   raftnet.NewMetrics(m.registry),
		OnFailure: func(err error) { t.Errorf("%s: unexpected node failure: %v", id, err) },
	}
	if c.change != nil {
		c.change(&config)
	}
	m.config = config
	m.Node, err = raftnet.Open(config)
	require.NoError(t, err)
	return m
}

// restart kills m, and after downtime starts a new node on its log. It heals the network.
func (c *cluster) restart(m *member, downtime time.Duration) {
	c.kill(m)
	require.NoError(c.t, errors.Join(m.Close(), m.fsm.Close()))
	time.Sleep(downtime)
	var err error
	m.fsm, err = fsm.Open(fsm.Config{Dir: c.t.TempDir(), Logger: m.config.Logger, OnFailure: m.config.OnFailure})
	require.NoError(c.t, err)
	for _, o := range c.others(m) {
		m.net.(*memTransport).Connect(raft.ServerAddress(o.id), o.net.(*memTransport).InmemTransport)
	}
	m.registry = prometheus.NewRegistry()
	m.config.FSM = m.fsm
	m.config.Peers = c.net.listen(m.id)
	m.config.Metrics = raftnet.NewMetrics(m.registry)
	c.heal()
	m.Node, err = raftnet.Open(m.config)
	require.NoError(c.t, err)
}

func (c *cluster) close() {
	for _, m := range c.members {
		assert.NoError(c.t, m.Close())
		assert.NoError(c.t, m.fsm.Close())
	}
}

// leader waits for a leader that is ready to serve, other than the given nodes.
func (c *cluster) leader(except ...*member) *member {
	c.t.Helper()
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(time.Millisecond) {
		for _, m := range c.members {
			if m.IsLeader() && !slices.Contains(except, m) {
				return m
			}
		}
	}
	c.t.Fatal("no leader within a minute")
	return nil
}

// others returns all members except m.
func (c *cluster) others(m *member) []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(o *member) bool { return o == m })
}

// isolate cuts all links of m in both directions; heal restores all links.
func (c *cluster) isolate(m *member) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	for _, o := range c.members {
		if o != m {
			c.net.cut[link{m.id, o.id}] = true
			c.net.cut[link{o.id, m.id}] = true
		}
	}
}

func (c *cluster) heal() {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	clear(c.net.cut)
	clear(c.net.rejected)
	clear(c.net.delay)
}

// do proposes one mutation at m.
func (m *member) do(mutation protocol.Mutation) (lease.Result, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	outcomes, err := m.Propose(ctx, []protocol.Mutation{mutation})
	if err != nil {
		return lease.Result{}, err
	}
	return outcomes[0].Result, outcomes[0].Err
}

func acquire(key, owner string, ttl time.Duration) protocol.Mutation {
	return protocol.MutationOf(lease.AcquireRequest{Key: key, Owner: owner, TTL: ttl})
}
