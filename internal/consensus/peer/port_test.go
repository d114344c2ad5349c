package peer_test

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// A port carries all connections between nodes. Each connection begins with a handshake, in which both sides check the
// other's identity: its cluster, its "incarnation" (an ID of its data directory), and how often that directory has been
// started. That keeps out a node whose disk was wiped or copied, and which may therefore have forgotten a vote.

// testPeer is the identity and the port of a node, on loopback, without the rest of a node.
type testPeer struct {
	dir      string
	identity *peer.Identity
	port     *peer.Port
	addr     string
	settings fsm.Settings // for the bootstrap, if not the default
}

// testPeers opens ports that know each other's addresses.
type testPeers struct {
	t     *testing.T
	addrs map[string]string
	log   io.Writer    // may be nil
	dials atomic.Int64 // of all ports together
	// dial, if not nil, is used by all ports.
	dial func(ctx context.Context, addr string) (net.Conn, error)
	// security has the TLS settings of the ports, by node ID. A node without an entry uses no TLS.
	security map[string]*peer.Security
	// timeout limits a handshake. By default, not even a slow machine reaches it.
	timeout time.Duration
}

func newPeers(t *testing.T, ids ...string) *testPeers {
	t.Helper()
	ps := &testPeers{t: t, addrs: map[string]string{}, timeout: polltest.Limit()}
	addrs := porttest.Addrs(t, len(ids)) // reserved, so that a node can listen there again
	for i, id := range ids {
		ps.addrs[id] = addrs[i]
	}
	return ps
}

func listen(t *testing.T, addr string) net.Listener {
	t.Helper()
	ln, err := net.Listen("tcp", addr)
	require.NoError(t, err)
	return ln
}

// open starts node id on the data directory dir. Each call counts as a new start of that directory.
func (ps *testPeers) open(id, dir string) *testPeer {
	ps.t.Helper()
	return ps.openAt(id, ps.addrs[id], dir)
}

// openAt opens a port that listens at another address than the one in addrs.
func (ps *testPeers) openAt(id, listenAddr, dir string) *testPeer {
	ps.t.Helper()
	identity, err := peer.OpenIdentity(dir, id)
	require.NoError(ps.t, err)
	dial := ps.dial
	if dial == nil {
		var dialer net.Dialer
		dial = func(ctx context.Context, addr string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", addr) }
	}
	port := peer.OpenPort(peer.PortConfig{
		Identity: identity, APIAddr: "api-of-" + id, Listener: listen(ps.t, listenAddr), Security: ps.security[id],
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			ps.dials.Add(1)
			return dial(ctx, addr)
		},
		AddrOf: func(id string) (string, bool) {
			addr, ok := ps.addrs[id]
			return addr, ok
		},
		Logger:  hclog.New(&hclog.LoggerOptions{Output: cmp.Or(ps.log, io.Discard)}),
		Timeout: ps.timeout,
	})
	p := &testPeer{dir: dir, identity: identity, port: port, addr: listenAddr}
	ps.t.Cleanup(p.close)
	if identity.ClusterID() != "" {
		port.Serve(identity.Current())
	}
	return p
}

func (p *testPeer) close() { _ = p.port.Close() }

// dialRaft opens a raft connection to the node id.
func (p *testPeer) dialRaft(t *testing.T, id string) (net.Conn, error) {
	return p.port.Dial(timeoutContext(t, polltest.Limit()), id, peer.PurposeRaft)
}

// An impostor takes the address of n3, with an identity that is wrong in one respect: its incarnation, its cluster, or
// its start count. The handshake with n1 must fail, whichever side dials.
func TestUnknownMembersAreRejectedInBothDirections(t *testing.T) {
	ps := newPeers(t, "n1", "n2", "n3")
	dirs := map[string]string{"n1": memdir.New(t), "n2": memdir.New(t), "n3": memdir.New(t)}
	all := []*testPeer{ps.open("n1", dirs["n1"]), ps.open("n2", dirs["n2"]), ps.open("n3", dirs["n3"])}
	ps.mustBootstrap(all...)
	members := all[0].identity.Current()

	// impostor returns a node with an identity that n1 would accept as n3, except for change.
	impostor := func(change func(identity *peer.Identity)) *testPeer {
		identity, err := peer.OpenIdentity(memdir.New(t), "n3")
		require.NoError(t, err)
		identity.Incarnation = all[2].identity.Incarnation
		identity.StartCount = 9
		identity.Membership = members
		change(identity)
		require.NoError(t, identity.SetJoined())
		return &testPeer{identity: identity}
	}
	// Each key is a part of the reason to reject that identity.
	rejections := map[string]func(*peer.Identity){
		"wiped or replaced": func(i *peer.Identity) { i.Incarnation = "other" },
		"belongs to cluster": func(i *peer.Identity) {
			// A cluster's ID is a hash of its initial members, so this makes it another cluster.
			i.Membership.InitialMembers = slices.Clone(members.InitialMembers)
			i.Membership.InitialMembers[0].Incarnation = "other"
		},
		"a later start": func(i *peer.Identity) { i.StartCount = 0 },
	}

	// Make sure that n1 has seen the start count of the real n3, and then free its address.
	firstConn, err := all[0].port.Dial(timeoutContext(t, polltest.Limit()), "n3", peer.PurposeCall)
	require.NoError(t, err)
	_ = firstConn.Close()
	all[2].close()

	for want, change := range rejections {
		nonMember := impostor(change)
		var dialer net.Dialer
		nonMember.port = peer.OpenPort(peer.PortConfig{
			Identity: nonMember.identity, Listener: listen(t, ps.addrs["n3"]), Logger: hclog.NewNullLogger(),
			Timeout: ps.timeout,
			Dial: func(ctx context.Context, addr string) (net.Conn, error) {
				ps.dials.Add(1)
				return dialer.DialContext(ctx, "tcp", addr)
			},
			AddrOf: func(id string) (string, bool) {
				addr, ok := ps.addrs[id]
				return addr, ok
			},
		})
		nonMember.port.Serve(nonMember.identity.Current())
		_, err := all[0].dialRaft(t, "n3")
		assert.ErrorAs(t, err, new(*peer.RejectedError), "%s: Dial() to the non-member", want)
		_, err = nonMember.dialRaft(t, "n1")
		assert.ErrorAs(t, err, new(*peer.RejectedError), "%s: Dial() by the non-member", want)
		if want != "belongs to cluster" {
			assert.ErrorContains(t, err, want)
		}
		nonMember.close()
	}
}

// A port closes connections that send garbage. Neither those nor a silent connection keep it from serving a member.
func TestPortSurvivesNoise(t *testing.T) {
	ps := newPeers(t, "n1", "n2")
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2)
	silent, err := net.Dial("tcp", n1.addr) // holds its connection open and sends nothing
	require.NoError(t, err)
	defer silent.Close()
	// The last two begin like a handshake ("LNP2" and a length), but one is not JSON, and the other is too long.
	for _, noise := range []string{
		"GET / HTTP/1.1\r\n\r\n",
		strings.Repeat("\xff", 100),
		"LNP2\x00\x00\x00\x05hello",
		"LNP2\xff\xff\xff\xff",
	} {
		conn, err := net.Dial("tcp", n1.addr)
		require.NoError(t, err)
		_, _ = conn.Write([]byte(noise))
		_ = conn.SetReadDeadline(time.Now().Add(polltest.Limit()))
		if _, err := io.ReadAll(conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the connection was not closed after %q", noise)
		}
		_ = conn.Close()
	}
	conn, err := n2.port.Dial(timeoutContext(t, polltest.Limit()), "n1", peer.PurposeCall)
	if err != nil {
		t.Fatalf("Dial() after invalid input = %v, want nil", err)
	}
	_ = conn.Close()
}

// A process uses a copy of a running node's directory, at another address. Its peers reach the
// first process at the known address, and reject the copy.
func TestCopyOfRunningNodeIsRejected(t *testing.T) {
	ps := newPeers(t, "n1", "n2", "n3")
	all := []*testPeer{ps.open("n1", memdir.New(t)), ps.open("n2", memdir.New(t)), ps.open("n3", memdir.New(t))}
	ps.mustBootstrap(all...)
	elsewhere := &testPeers{
		t:     t,
		addrs: map[string]string{"n1": ps.addrs["n1"], "n2": ps.addrs["n2"], "n3": newPeers(t, "n3").addrs["n3"]},
	}
	copied := elsewhere.open("n3", copyDir(t, all[2].dir))
	_, err := copied.dialRaft(t, "n1")
	assert.ErrorAs(t, err, new(*peer.RejectedError))
	assert.ErrorContains(t, err, "another process is running")
	conn, err := all[2].dialRaft(t, "n1")
	if err != nil {
		t.Fatalf("Dial() by the original = %v, want nil", err)
	}
	_ = conn.Close()
}

// n2's directory is copied during its first start, and n1 then sees the second start of the original. The copy starts
// with the same count of 2, but is another process. n1 must reject it, even after a restart of its own.
func TestOlderCopyIsRejected(t *testing.T) {
	ps := newPeers(t, "n1", "n2")
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2)
	older := copyDir(t, n2.dir)
	connect := func() {
		t.Helper()
		conn, err := n2.dialRaft(t, "n1")
		require.NoError(t, err)
		_ = conn.Close()
	}
	n2.close()
	n2 = ps.open("n2", n2.dir) // its second start
	connect()
	n2.close()
	n1.close()
	n1 = ps.open("n1", n1.dir)
	n2 = ps.open("n2", older) // the second start of the copy
	_, err := n2.dialRaft(t, "n1")
	assert.ErrorContains(t, err, "copy of its data directory")
	if _, err := n1.dialRaft(t, "n2"); err == nil {
		t.Error("Dial() to the copy succeeded, want an error")
	}
}

func copyDir(t *testing.T, dir string) string {
	t.Helper()
	copied := memdir.New(t)
	require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
	return copied
}

// Pipelined replication can deadlock when a follower falls behind.
func TestTransportHasNoPipeline(t *testing.T) {
	ps := newPeers(t, "n1", "n2")
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2)
	transport := peer.NewTransport(n1.port, hclog.NewNullLogger())
	defer transport.Close()
	if _, err := transport.AppendEntriesPipeline("n2", "n2"); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
		t.Errorf("AppendEntriesPipeline() = %v, want it to be unsupported", err)
	}
}

// n1 stores a membership without n2. No raft is running, so n2 can only find out through the handshakes that Contact
// keeps exchanging in the background.
func TestNodeWithoutEntriesLearnsOfItsRemoval(t *testing.T) {
	ps := newPeers(t, "n1", "n2")
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2)
	err := n2.port.Contact(t.Context())
	m := n1.identity.Current()
	m.Index = m.Index + 1
	m.Members = m.Members[:1]
	require.NoError(t, errors.Join(err, n1.port.SetMembership(m)))
	polltest.Eventually(t, polltest.Limit(), "n2 knows that it was removed", func() bool {
		return n2.identity.Usable() != nil
	})
}

// One request, of any kind, leaves a connection in the transport's pool. If closing the transport has closed that
// connection, a second Close of it fails.
func TestCloseClosesPooledConnections(t *testing.T) {
	ps := newPeers(t, "n1", "n2")
	var latest atomic.Pointer[net.Conn]
	ps.dial = func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if addr == ps.addrs["n2"] { // n2 also dials back to identify n1
			latest.Store(&conn)
		}
		return conn, err
	}
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2)
	from := peer.NewTransport(n1.port, hclog.NewNullLogger())
	to := peer.NewTransport(n2.port, hclog.NewNullLogger())
	defer to.Close()
	from.SetTermFunc(func() uint64 { return 1 })
	go func() {
		rpc := <-to.Consumer()
		rpc.Respond(&raft.TimeoutNowResponse{}, nil)
	}()
	err := from.TimeoutNow("n2", "n2", &raft.TimeoutNowRequest{}, &raft.TimeoutNowResponse{})
	require.NoError(t, errors.Join(err, from.Close()))
	if err := (*latest.Load()).Close(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Close() of the pooled connection = %v, want ErrClosed", err)
	}
}
