package peer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

// PortConfig holds the settings and the dependencies of a [Port].
type PortConfig struct {
	// OnDialed, if not nil, gets the address of each node that has accepted a connection of this one. It must not block.
	OnDialed func(net.Addr)
	// Identity is this node's identity. The port stores newer memberships and the latest starts
	// of peers in it.
	Identity *Identity
	// APIAddr is this node's address for clients, PeerAddr the one for other nodes. The port
	// sends both to its peers.
	APIAddr  string
	PeerAddr string
	// EntryVersion is the highest entry version that this node announces to its peers.
	EntryVersion uint64
	// TestClock means that this node uses a manually advanced cluster clock. Nodes with different
	// values reject each other.
	TestClock bool
	// Security, if not nil, encrypts and authenticates the connections.
	Security *Security
	// Listener accepts the connections of peers. The port closes it.
	Listener net.Listener
	// Dial connects to the peer address of a node.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// AddrOf overrides the address at which a named node is dialed. May be nil.
	AddrOf func(name string) (string, bool)
	// Seeds are addresses at which to look for members that cannot be reached at their known
	// ones. Only ID, which may be empty, and Addr are used.
	Seeds []Member
	// Applied returns the applied index of this node. It must not block. May be nil.
	Applied func() uint64
	// Expelled is called with the error of [Identity.Usable] when this node must stop. It must not
	// block. May be nil.
	Expelled func(error)
	// Timeout is how long a raft RPC may make no progress. A handshake gets three fifths of it.
	// 0 means [DefaultTimeout].
	Timeout time.Duration
	Logger  hclog.Logger
}

// Port multiplexes all peer connections over one TCP port, so that a network fault affects all or
// none of them. Each side of a connection accepts the other according to the membership in its own
// identity file, and adopts a newer membership sent by a member. Nodes are addressed by raft ID;
// see [Membership.ServerID]. It is safe for concurrent use.
//
// This file has the port's life cycle and its outgoing connections. accept.go serves the incoming ones, and
// verify.go checks the handshakes of both.
type Port struct {
	// bulkAt is when data of a long raft request, such as a snapshot, last arrived. It shows that a slow link
	// is busy rather than broken.
	bulkAt atomic.Pointer[time.Time]

	cfg       PortConfig
	ctx       context.Context
	stop      context.CancelFunc
	wg        sync.WaitGroup
	listeners map[Purpose]*muxListener
	// contacted wakes [Port.Contact] when a member is authenticated or an exchange ends.
	contacted chan struct{}

	mu            sync.Mutex
	peers         map[string]Handshake   // the latest handshake of each peer, by raft ID
	members       Membership             // empty until this node belongs to a cluster
	bootstrapping *bootstrapper          // nil except during a bootstrap
	pending       map[string]pendingNode // the nodes that are waiting to join, by raft ID
	warned        map[string]string      // the latest warning about the peer at an address
	handshaking   map[net.Conn]struct{}  // incoming connections that no listener has yet
	outgoing      map[*activity]struct{} // the dials and connections that silenceLoop watches
	// rejections are the latest reasons why other nodes have rejected this one.
	rejections map[string]string
}

// DefaultTimeout is the default of [PortConfig].Timeout, and of raft's election timeout.
const DefaultTimeout = 5 * time.Second

// handshakeTimeout limits a handshake. It is long enough for a loaded machine, and short enough
// that silent connections do not accumulate.
func (p *Port) handshakeTimeout() time.Duration { return p.cfg.Timeout * 3 / 5 }

// OpenPort starts accepting connections. Until [Port.Serve] is called, it serves only bootstrap
// handshakes.
func OpenPort(cfg PortConfig) *Port {
	cfg.Timeout = cmp.Or(cfg.Timeout, DefaultTimeout)
	p := &Port{
		cfg:         cfg,
		peers:       map[string]Handshake{},
		pending:     map[string]pendingNode{},
		warned:      map[string]string{},
		listeners:   map[Purpose]*muxListener{},
		handshaking: map[net.Conn]struct{}{},
		outgoing:    map[*activity]struct{}{},
		rejections:  map[string]string{},
	}
	p.contacted = make(chan struct{}, 1)
	p.ctx, p.stop = context.WithCancel(context.Background())
	for _, purpose := range []Purpose{PurposeRaft, PurposeCall, PurposePing} {
		p.listeners[purpose] = newMuxListener(cfg.Listener.Addr())
	}

	p.wg.Go(p.acceptLoop)
	p.wg.Go(p.silenceLoop)
	return p
}

// Serve makes the port accept the connections of the members in m, and ends any bootstrap. It does not block.
func (p *Port) Serve(m Membership) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.members = m
	p.bootstrapping = nil
}

// Listener returns the listener for the connections of a purpose, [PurposeRaft], [PurposeCall] or [PurposePing].
// After it is closed, later connections are closed immediately.
func (p *Port) Listener(purpose Purpose) net.Listener { return p.listeners[purpose] }

// APIAddr returns the latest known API address of node id, or "" if there was no handshake yet.
func (p *Port) APIAddr(id string) string {
	if id == p.cfg.Identity.ServerID() {
		return p.cfg.APIAddr
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.peers[id].APIAddr
}

// MissingPeers returns the nodes that a bootstrap in progress still waits for.
func (p *Port) MissingPeers() []string {
	if b := p.bootstrapInProgress(); b != nil {
		return b.missing()
	}
	return nil
}

// Mismatches returns, during a bootstrap, how the lists and settings of other nodes differ from
// those of this one.
func (p *Port) Mismatches() []string {
	if b := p.bootstrapInProgress(); b != nil {
		return b.listMismatches()
	}
	return nil
}

func (p *Port) bootstrapInProgress() *bootstrapper {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.bootstrapping
}

// Close stops listening, closes all connections from peers, and returns when all its goroutines
// have ended. It is idempotent.
func (p *Port) Close() error {
	p.stop()
	err := p.cfg.Listener.Close()
	if errors.Is(err, net.ErrClosed) {
		err = nil
	}

	for _, l := range p.listeners {
		_ = l.Close()
	}
	p.mu.Lock()
	for conn := range p.handshaking {
		_ = conn.Close()
	}
	p.mu.Unlock()
	p.wg.Wait()
	return err
}

// Dial connects to a node's [Port.Listener] for a purpose. The error is a [*RejectedError] if one of the two
// nodes rejects the other.
//
// If the connection later falls silent although the node responds on new ones, the network has dropped it. Its
// reads and writes then fail with ECONNRESET; see silence.go.
func (p *Port) Dial(ctx context.Context, id string, purpose Purpose) (net.Conn, error) {
	conn, err := p.dialWatched(ctx, id, purpose)
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// DialMember is Dial for the member of that name.
func (p *Port) DialMember(ctx context.Context, name string, purpose Purpose) (net.Conn, error) {
	members := p.membership()
	m, known := members.Members.Member(name)
	if !known {
		return nil, fmt.Errorf("dial node %q: not a member of the cluster", name)
	}
	return p.Dial(ctx, members.ServerID(m.ID, m.Incarnation), purpose)
}

// dial is dialWith, with this node's usual handshake for the purpose.
func (p *Port) dial(ctx context.Context, id string, purpose Purpose) (net.Conn, Handshake, error) {
	return p.dialWith(ctx, id, p.newHandshake(purpose))
}

// addrOf returns the dial address of node id. In order of precedence, it comes from
// [PortConfig.AddrOf], the latest handshake, or the membership or bootstrap list.
func (p *Port) addrOf(id string) (string, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	addr := p.peers[id].PeerAddr
	if m, ok := p.members.byServerID(id); ok && addr == "" {
		addr = m.Addr
	}
	if p.bootstrapping != nil {
		addr = p.bootstrapping.list[id]
	}
	addr = p.overridden(NodeName(id), addr)
	return addr, addr != ""
}

// overridden returns the address of [PortConfig.AddrOf] for the node of that name, or else addr.
func (p *Port) overridden(name, addr string) string {
	if p.cfg.AddrOf != nil {
		if other, ok := p.cfg.AddrOf(name); ok {
			return other
		}
	}
	return addr
}

// dialWith dials node id, sends handshake, and returns the connection and the response. It fails if another
// node responds, or if either side rejects the other. PurposeIdentify only asks who is there, so that response
// need not come from a valid member.
func (p *Port) dialWith(ctx context.Context, id string, handshake Handshake) (net.Conn, Handshake, error) {
	addr, ok := p.addrOf(id)
	if !ok {
		return nil, Handshake{}, fmt.Errorf("dial node %q: not a known member of the cluster", id)
	}

	conn, err := p.connect(ctx, addr)
	if err != nil {
		return nil, Handshake{}, fmt.Errorf("dial node %q: %w", id, err)
	}

	response, err := p.exchange(ctx, conn, handshake)
	if err == nil && response.ID != NodeName(id) {
		reason := fmt.Sprintf("node %q responded at %s: check the addresses in --cluster and --dial", response.ID, addr)
		err = &RejectedError{ID: id, Reason: reason}
	}
	if err == nil && response.Rejection != "" {
		err = p.handleRejection(id, response)
	}
	if err == nil && handshake.Purpose != PurposeIdentify {
		err = p.authenticateAs(id, response)
	}

	if err != nil {
		_ = conn.Close()
		return nil, response, err
	}
	if p.cfg.OnDialed != nil {
		p.cfg.OnDialed(conn.RemoteAddr())
	}
	return conn, response, nil
}

// handleRejection processes a response in which node id rejects this node, and returns it as an error.
func (p *Port) handleRejection(id string, response Handshake) error {
	if p.membership().Exists() {
		// This stops the node if the response shows that it was removed or rolled back.
		_ = p.authenticate(response)
	}
	if response.Rejection != noClusterYet { // that one is normal during init and member add
		p.logRejection(id, response.Rejection)
	}
	return &RejectedError{ID: id, Reason: "peer rejected this node: " + response.Rejection}
}

// logRejection logs why a peer rejected this node, suppressing consecutive duplicates.
func (p *Port) logRejection(id, reason string) {
	p.mu.Lock()
	repeated := p.rejections[id] == reason
	p.rejections[id] = reason
	member := p.members.Exists()
	p.mu.Unlock()
	if member && !repeated {
		p.cfg.Logger.Error("rejected by peer", "node", id, "reason", reason)
	}
}

// exchange sends this node's handshake on an outgoing connection and returns the response.
func (p *Port) exchange(ctx context.Context, conn net.Conn, handshake Handshake) (Handshake, error) {
	// When ctx is done, a deadline in the past interrupts the exchange.
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	_ = conn.SetDeadline(time.Now().Add(p.handshakeTimeout()))
	if err := writeHandshake(conn, handshake); err != nil {
		return Handshake{}, fmt.Errorf("send the handshake: %w", err)
	}

	response, err := readHandshake(conn)
	if err != nil {
		return Handshake{}, err
	}
	if stopped := stop(); !stopped { // ctx has ended, and may spoil the deadline at any moment
		return Handshake{}, context.Cause(ctx)
	}
	return response, errors.Join(checkName(conn, response.ID), conn.SetDeadline(time.Time{}))
}

// newHandshake returns this node's handshake. A member includes its membership, and also the cluster's initial
// settings if the other node is new. A node that is bootstrapping includes the state of its bootstrap.
func (p *Port) newHandshake(purpose Purpose) Handshake {
	id := p.cfg.Identity
	h := id.handshake()
	h.Purpose = purpose
	h.APIAddr = p.cfg.APIAddr
	h.PeerAddr = p.cfg.PeerAddr
	h.EntryVersion = p.cfg.EntryVersion
	h.TestClock = p.cfg.TestClock
	h.Committed = max(h.Progress, p.applied())
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.members.Exists() {
		members := p.members
		h.Cluster = members.ClusterID()
		h.Membership = &members
		if purpose == PurposeBootstrap || purpose == PurposeJoin {
			h.Bootstrap = &BootstrapView{Settings: id.Settings}
		}
	} else if p.bootstrapping != nil {
		h.Bootstrap = p.bootstrapping.view()
	}
	return h
}
