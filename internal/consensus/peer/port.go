package peer

import (
	"cmp"
	"context"
	"errors"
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
	// EntryVersion is the newest format of log entries that this node supports. It is announced to peers.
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
	// Seeds are the configured addresses. The node sends join requests there, and looks there for members that it
	// cannot reach at their known ones. Only ID, which may be empty, and Addr are used.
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
// This file has the port's life cycle. dial.go opens the outgoing connections, accept.go serves the incoming
// ones, and verify.go checks the handshakes of both.
type Port struct {
	// longTransferAt is when data of a long raft request, such as a snapshot, last arrived. It shows that a slow link
	// is busy rather than broken.
	longTransferAt atomic.Pointer[time.Time]
	// probing is the set of raft IDs that have a probe, or its grace period, in progress.
	probing sync.Map

	cfg       PortConfig
	ctx       context.Context
	stop      context.CancelFunc
	wg        sync.WaitGroup
	listeners map[Purpose]*muxListener
	// contacted wakes [Port.Contact] when a member is authenticated, an exchange of handshakes ends, or the node halts.
	contacted chan struct{}
	// mayVote is set when [Port.Contact] succeeds. mayVoteMu orders that with a halt for a rollback.
	mayVoteMu sync.Mutex
	mayVote   bool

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
	dialErrors map[string][]string // the causes that were logged since the last successful dial, by address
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
		dialErrors:  map[string][]string{},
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

// Mismatches returns, during a bootstrap, how the lists of initial members and the settings of other nodes differ from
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
