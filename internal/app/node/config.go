package node

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// Config is what a node is told by whoever runs it. [Config.Validate] checks it.
type Config struct {
	// ID is the node's name in the cluster, for ever: 1 to 64 of a-z, 0-9 and -.
	ID string
	// DataDir is the folder with everything the node must not lose. One process at a
	// time may use it; losing it makes the node a stranger to its cluster.
	DataDir string
	// PeerAddr and APIAddr are where other nodes, and clients, are told to reach this
	// one: host:port.
	PeerAddr string
	APIAddr  string
	// PeerListen and APIListen are where to listen if that differs.
	PeerListen string
	APIListen  string
	// HTTPAddr serves metrics, health and profiles; empty for none.
	HTTPAddr string
	// WebAddr serves the HTTP interface for clients; empty for none. WebOrigins are those whose
	// pages may call it in a browser, besides the node's own.
	WebAddr    string
	WebOrigins []string
	// AllowedHosts are the names under which HTTPAddr and WebAddr serve without TLS, in addition
	// to IP addresses, localhost and the hosts of the addresses above.
	AllowedHosts []string
	// Cluster lists all the nodes that found the cluster, this one included. It is
	// read at founding only.
	Cluster []Peer
	// Join has, in place of Cluster, the peer addresses of members of a cluster that the
	// node asks to join. It is read until the node is a member.
	Join []string
	// Dial overrides where this node dials some of its peers.
	Dial []Peer
	// MaxKeys is how many keys the cluster may have, the same at all nodes that found
	// it. It is read at founding only; 0 stands for [DefaultMaxKeys].
	MaxKeys uint64
	// LogStore is how the log is kept, which is fixed when the directory gets one: a log of
	// another kind is refused. The zero value keeps what the directory has, and is
	// [storage.LogBolt] where it has none.
	LogStore storage.LogKind
	// SnapshotMiB is after how many MiB of log entries a snapshot is taken, 1 to
	// [MaxLogMiB]: as much is read and applied again at a start, and has to fit into memory
	// then. LogTailMiB is how many MiB of entries stay in the log after a snapshot: a
	// follower that is further behind gets the snapshot. With little of either the node
	// writes its state often, and followers that receive a snapshot may need another. 0
	// stands for [DefaultLogMiB]. Where the newest snapshot is larger, its size counts in
	// their place, up to four times what is set.
	SnapshotMiB, LogTailMiB uint64
	// CallsMiB is how many MiB the calls that the node answers at the same time may take
	// up, 1 to [MaxCallsMiB], a quarter of it renewals and releases. A call counts
	// as 16 KiB and twice its request, and a waiter takes two calls now and then. What goes
	// beyond it is refused as exhausted.
	// With too little, waiters are refused; with too much, many of them can use up the
	// memory of the machine. 0 stands for [DefaultCallsMiB].
	CallsMiB uint64
	// Version is the version of the program, for status.
	Version string
	// ClientConnections is how many connections one IP address can have to the API port, to
	// HTTPAddr and to WebAddr, 1 to [MaxClientConnections]. With too few, the clients behind one router or
	// load balancer are refused; with too many, one client can use up the memory and the files
	// of the node. 0 stands for [DefaultClientConnections].
	ClientConnections uint64
	// HoldVersion, if not 0, keeps the cluster from writing log entries of a later version
	// while this node is a member, so that one can go back to an earlier program.
	HoldVersion uint64
	// ElectionTimeout scales the request and handshake timeouts between nodes: see [raftnet.Tuning]. It is between
	// 1 s and 1 min, or 0 for the default.
	ElectionTimeout time.Duration
	// TLS are the certificate and the key that this node shows to clients, and the CAs of
	// theirs. Without it clients are not asked who they are.
	TLS tlsfiles.Files
	// PeerTLS is the same between nodes; the certificate has to name the node. Peers without
	// TLS are refused unless PeerTLSMode is [PeerTLSAllow].
	PeerTLS     tlsfiles.Files
	PeerTLSMode PeerTLSMode
	// Policy is the file that says what each client may do, whom its certificate names: see
	// [access]. Empty if whoever gets in may do everything.
	Policy string
	// OTLPEndpoint is the URL of an OpenTelemetry collector that gets the node's part of
	// traces by gRPC, as http://host:4317; empty for none. The collector is asked for nothing:
	// without it, spans are dropped.
	OTLPEndpoint string
}

// PeerTLSMode says what comes of peers without TLS at a node with it.
type PeerTLSMode string

// The modes.
const (
	PeerTLSRequire PeerTLSMode = "require"
	// PeerTLSAllow is for the time in which the nodes of a cluster get certificates.
	PeerTLSAllow PeerTLSMode = "allow"
)

const (
	// DefaultLogMiB is SnapshotMiB and LogTailMiB if nothing is said.
	DefaultLogMiB = 64
	// MaxLogMiB is the most that they may be: 64 GiB.
	MaxLogMiB = 64 << 10
	// DefaultCallsMiB is CallsMiB if nothing is said: room for 24,000 waiters.
	DefaultCallsMiB = 1024
	// MaxCallsMiB is the most that it may be: 1 TiB.
	MaxCallsMiB = 1 << 20
)

// Peer is a node's name and address.
type Peer struct {
	ID   string
	Addr string
}

// DefaultMaxKeys returns how many keys a cluster may have if nothing is said. A
// million records take some hundred MiB.
func DefaultMaxKeys() uint64 { return fsm.DefaultSettings().MaxKeys }

// ParsePeers parses n1=host:port,n2=host:port.
func ParsePeers(list string) ([]Peer, error) {
	var peers []Peer
	for item := range strings.SplitSeq(list, ",") {
		id, addr, ok := strings.Cut(strings.TrimSpace(item), "=")
		if !ok {
			return nil, fmt.Errorf("%q is not of the form name=host:port", item)
		}
		peers = append(peers, Peer{ID: id, Addr: addr})
	}
	return peers, nil
}

// settings returns the bounds of the state of a cluster that c founds.
func (c Config) settings() fsm.Settings {
	settings := fsm.DefaultSettings()
	if c.MaxKeys > 0 {
		settings.MaxKeys = c.MaxKeys
	}
	return settings
}

// DefaultElectionTimeout is the default of [Config].ElectionTimeout.
const DefaultElectionTimeout = peer.DefaultTimeout

// tuning returns t with what c says of the log and the timeouts.
func (c Config) tuning(t raftnet.Tuning) raftnet.Tuning {
	if c.ElectionTimeout > 0 {
		t = t.WithElectionTimeout(c.ElectionTimeout)
	}
	if c.SnapshotMiB > 0 {
		t.SnapshotBytes = c.SnapshotMiB << 20
	}
	if c.LogTailMiB > 0 {
		t.TrailingBytes = c.LogTailMiB << 20
	}
	return t
}

// hosts returns the names of the node, some with a port.
func (c Config) hosts() []string {
	return append([]string{c.PeerAddr, c.APIAddr, c.PeerListen, c.APIListen, c.HTTPAddr, c.WebAddr}, c.AllowedHosts...)
}

// callBytes returns how many bytes the calls of the node may take up.
func (c Config) callBytes() uint64 {
	if c.CallsMiB == 0 {
		return DefaultCallsMiB << 20
	}
	return c.CallsMiB << 20
}

// Validate returns every fault of c at once, joined, in the order of the fields, or nil.
func (c Config) Validate() error {
	faults := []error{validID("id", c.ID), validAddr("peer-addr", c.PeerAddr), validAddr("api-addr", c.APIAddr)}
	if c.DataDir == "" {
		faults = append(faults, errors.New("data-dir: is empty; name a directory for this node only"))
	}
	for _, listen := range []struct{ flag, addr string }{{"peer-listen", c.PeerListen}, {"api-listen", c.APIListen}, {"http-addr", c.HTTPAddr}, {"web-addr", c.WebAddr}} {
		if listen.addr != "" {
			faults = append(faults, validListen(listen.flag, listen.addr))
		}
	}
	for _, host := range c.AllowedHosts {
		if host == "" || strings.ContainsAny(host, "*/ ") {
			faults = append(faults, fmt.Errorf("allowed-hosts: %q must be a host name, without a scheme or a wildcard", host))
		}
	}
	if err := c.settings().Validate(); err != nil {
		faults = append(faults, err)
	}
	faults = append(faults, validPeers("cluster", c.Cluster), validPeers("dial", c.Dial))
	if c.LogStore != "" && !slices.Contains(storage.LogKinds(), c.LogStore) {
		faults = append(faults, fmt.Errorf("log-store: unknown log store %q", c.LogStore))
	}
	for _, bound := range []struct {
		flag        string
		value, most uint64
	}{{"snapshot-mib", c.SnapshotMiB, MaxLogMiB}, {"log-tail-mib", c.LogTailMiB, MaxLogMiB}, {"calls-mib", c.CallsMiB, MaxCallsMiB}, {"client-connections", c.ClientConnections, MaxClientConnections}} {
		if bound.value > bound.most {
			faults = append(faults, fmt.Errorf("%s: is %d: it must be 1 to %d", bound.flag, bound.value, bound.most))
		}
	}
	if c.ElectionTimeout != 0 && (c.ElectionTimeout < time.Second || c.ElectionTimeout > time.Minute) {
		faults = append(faults, fmt.Errorf("election-timeout: is %v: it must be between 1s and 1m", c.ElectionTimeout))
	}
	if c.HoldVersion > 0 && c.HoldVersion < fsm.MinEntryVersion {
		faults = append(faults, fmt.Errorf("hold-version: is %d: it must be at least %d, or 0 for no limit", c.HoldVersion, fsm.MinEntryVersion))
	}
	faults = append(faults, c.TLS.Validate("tls-"), c.PeerTLS.Validate("peer-tls-"))
	if c.PeerTLSMode != "" && c.PeerTLSMode != PeerTLSRequire && c.PeerTLSMode != PeerTLSAllow {
		faults = append(faults, fmt.Errorf("peer-tls-mode: is %q: it must be require or allow", string(c.PeerTLSMode)))
	}
	if c.Policy != "" && (!c.TLS.Set() || !c.PeerTLS.Set()) {
		faults = append(faults, errors.New("policy: is given without certificates, by which clients and nodes are known: give --tls-cert and --peer-tls-cert, too"))
	}
	if c.Policy != "" && c.PeerTLSMode == PeerTLSAllow {
		faults = append(faults, errors.New("policy: cannot be enforced with --peer-tls-mode allow, which lets anyone act as a node: finish the migration to TLS first"))
	}
	if err := ValidateCollector(c.OTLPEndpoint); err != nil {
		faults = append(faults, fmt.Errorf("otlp-endpoint: %w", err))
	}
	for _, addr := range c.Join {
		faults = append(faults, validAddr("join", addr))
	}
	switch {
	case len(c.Cluster) == 0 && len(c.Join) == 0:
		faults = append(faults, errors.New("cluster: is empty; list all nodes that found the cluster, or join one with --join"))
	case len(c.Cluster) > 0 && len(c.Join) > 0:
		faults = append(faults, errors.New("join: is given with cluster: a node either founds a cluster or joins one"))
	case len(c.Cluster) > 0 && !slices.ContainsFunc(c.Cluster, func(p Peer) bool { return p.ID == c.ID }):
		faults = append(faults, fmt.Errorf("cluster: does not list this node, %q; it must list all nodes", c.ID))
	}
	return errors.Join(faults...)
}

// validFounders returns why c's list cannot found a cluster, or nil. It does not matter
// any more once the cluster is founded: members change, and move.
func (c Config) validFounders() error {
	if n := len(c.Cluster); n%2 == 0 {
		return fmt.Errorf("cluster: lists %d nodes, which tolerate no more failures than %d: list 1, 3 or 5", n, n-1)
	}
	for _, p := range c.Cluster {
		if p.ID == c.ID && p.Addr != c.PeerAddr {
			return fmt.Errorf("cluster: lists this node, %q, at %s, but peer-addr is %s: they must be equal, since the other nodes dial the listed address", c.ID, p.Addr, c.PeerAddr)
		}
	}
	return nil
}

func validPeers(flag string, peers []Peer) error {
	seen := map[string]bool{}
	var faults []error
	for _, p := range peers {
		faults = append(faults, validID(flag, p.ID), validAddr(flag, p.Addr))
		if seen[p.ID] {
			faults = append(faults, fmt.Errorf("%s: lists %q twice", flag, p.ID))
		}
		seen[p.ID] = true
	}
	return errors.Join(faults...)
}

func validID(flag, id string) error {
	if err := lease.ValidateMemberID(id); err != nil {
		return fmt.Errorf("%s: the name %q must be %s", flag, id, lease.MemberIDLimit)
	}
	return nil
}

// validAddr checks an address that others are told.
func validAddr(flag, addr string) error {
	if err := validListen(flag, addr); err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(addr)
	if host == "" {
		return fmt.Errorf("%s: %q has no host; name the host at which others reach this node", flag, addr)
	}
	if ip, err := netip.ParseAddr(host); err == nil && ip.Unmap().IsUnspecified() {
		return fmt.Errorf("%s: %q is a wildcard address, but others use it to dial this node: name an address at which they reach it; to listen on all addresses, use --peer-listen and --api-listen", flag, addr)
	}
	return nil
}

// validListen checks an address to listen at, which may be without a host.
func validListen(flag, addr string) error {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Errorf("%s: %q is not host:port: %w", flag, addr, err)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("%s: the port of %q must be 1 to 65535", flag, addr)
	}
	return nil
}
