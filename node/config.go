package node

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/failback"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/server/web"
	"github.com/leasenode/leasenode/raftnet"
)

// Config is the operator's configuration of a node. See [Config.Validate].
type Config struct {
	// ID is the node's permanent name: 1 to 64 characters from a-z, 0-9 and -.
	ID string
	// DataDir holds the node's durable state. Only one process may use it at a time. If it is lost,
	// the member must be replaced.
	DataDir string
	// PeerAddr and APIAddr are the host:port addresses advertised to peers and clients. APIAddr
	// serves gRPC, the HTTP API and the web UI.
	PeerAddr string
	APIAddr  string
	// PeerListen and APIListen are the listen addresses. They default to the advertised ones.
	PeerListen string
	APIListen  string
	// MetricsAddr serves metrics, health and profiles; empty for none.
	MetricsAddr string
	// WebOrigins are the additional origins from which browsers may call the HTTP API (CORS).
	WebOrigins []string
	// AllowedHosts are the names under which the node serves HTTP without TLS, in addition
	// to IP addresses, localhost, the machine's name and the hosts of the addresses above.
	AllowedHosts []string
	// Cluster lists the initial members. It sets the membership only at bootstrap. An empty node
	// that cannot bootstrap with them waits to be added to their cluster.
	Cluster []Peer
	// Join lists peer addresses of an existing cluster to join. It is mutually exclusive with
	// Cluster.
	Join []string
	// Dial overrides where this node dials some of its peers.
	Dial []Peer
	// MaxKeys is the cluster's key limit; 0 means [DefaultMaxKeys]. It is used only at bootstrap
	// and must be the same on all initial members.
	MaxKeys uint64
	// SnapshotMiB is the log growth that triggers a snapshot. That much log is replayed at startup
	// and must fit in memory. LogTailMiB is the amount of log retained after a snapshot; a follower
	// that is further behind receives the snapshot. Small values cause frequent snapshots, and a
	// follower may need a second one to catch up.
	//
	// Both range from 1 to 65,536; 0 means [DefaultLogMiB]. If the latest snapshot is larger than either
	// value, its size is used instead.
	SnapshotMiB, LogTailMiB uint64
	// CallsMiB limits the memory of in-flight requests, from 1 to 1,048,576; 0 means [DefaultCallsMiB]. A quarter
	// is reserved for renewals and releases. A request counts as 16 KiB plus twice its size, and those over the
	// limit are rejected as exhausted.
	//
	// A client that waits for a held key, a "waiter", has a request in flight all the time, and occasionally two.
	// So a low value rejects waiters, and a high one risks running out of memory.
	CallsMiB uint64
	// Version is the binary's version, as reported in the status.
	Version string
	// ClientConnections limits the connections per IP address to the API and metrics ports, from
	// 1 to 1,048,576; 0 means [DefaultClientConnections]. A low value rejects clients
	// behind a NAT or load balancer; a high one lets one client exhaust memory and file
	// descriptors.
	ClientConnections uint64
	// HoldVersion, if not 0, caps the version of the format in which the cluster writes its log, while this node
	// is a member. A cluster otherwise adopts a new format once all members support it, after which they cannot be
	// downgraded.
	HoldVersion uint64
	// ElectionTimeout scales the request and handshake timeouts between nodes: see [raftnet.Tuning]. It is between
	// 1 s and 1 min, or 0 for the default.
	ElectionTimeout time.Duration
	// Priority is from 0 to 100. A leader hands over to a healthy voter with a higher one: see [raftnet.Config].
	Priority int
	// TLS holds the certificate and key presented to clients, and the CAs that verify client
	// certificates. Without it, clients are not authenticated.
	TLS TLSFiles
	// PeerTLS is the equivalent for peer connections; the certificate must name the node. Plaintext
	// peers are rejected unless PeerTLSMode is [PeerTLSAllow].
	PeerTLS     TLSFiles
	PeerTLSMode PeerTLSMode
	// AllowUnauthenticated lets the API port listen outside loopback without TLS, and the peer port without
	// required PeerTLS. Anyone who reaches such a port can take any lease. Otherwise [Start] returns an [*ExposedError].
	AllowUnauthenticated bool
	// Policy is the path of the access policy. If it is empty, every client that can connect has
	// all permissions.
	Policy string
	// OTLPEndpoint is the URL of an OpenTelemetry gRPC collector, such as http://host:4317; empty
	// disables tracing. Spans are dropped while the collector is unavailable.
	OTLPEndpoint string
}

// TLSFiles has the paths of three PEM files: Cert is the certificate chain, Key its private key,
// and CA the trusted CAs. A node reloads them when they change.
type TLSFiles = tlsfiles.Files

// PeerTLSMode determines whether a node with peer TLS accepts plaintext peers.
type PeerTLSMode string

// Peer TLS modes.
const (
	PeerTLSRequire PeerTLSMode = "require"
	// PeerTLSAllow accepts plaintext peers, for a rolling migration to TLS.
	PeerTLSAllow PeerTLSMode = "allow"
)

const (
	// DefaultLogMiB is the default of SnapshotMiB and LogTailMiB.
	DefaultLogMiB = 64
	// DefaultCallsMiB is the default of CallsMiB. Its unreserved 768 MiB are enough for 24,000 waiters at 32 KiB
	// each.
	DefaultCallsMiB = 1024
	// DefaultClientConnections is the default of ClientConnections.
	DefaultClientConnections = 2000

	maxLogMiB            = 64 << 10
	maxCallsMiB          = 1 << 20
	maxClientConnections = 1 << 20
)

// Peer is a node's name and address.
type Peer struct {
	ID   string
	Addr string
}

// DefaultMaxKeys returns the default key limit. A million records take a few hundred MiB.
func DefaultMaxKeys() uint64 { return fsm.DefaultSettings().MaxKeys }

// ParsePeers parses n1=host:port,n2=host:port. Commas and white space separate the items.
func ParsePeers(list string) ([]Peer, error) {
	var peers []Peer
	for _, item := range address.Items(list) {
		id, addr, ok := strings.Cut(item, "=")
		if !ok {
			return nil, fmt.Errorf("%q is not of the form name=host:port", item)
		}
		peers = append(peers, Peer{ID: id, Addr: addr})
	}
	return peers, nil
}

// settings returns the settings with which c bootstraps a cluster.
func (c Config) settings() fsm.Settings {
	settings := fsm.DefaultSettings()
	if c.MaxKeys > 0 {
		settings.MaxKeys = c.MaxKeys
	}
	return settings
}

// DefaultElectionTimeout is the default of [Config].ElectionTimeout.
const DefaultElectionTimeout = peer.DefaultTimeout

// tuning returns t with the log sizes and election timeout of c.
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

// hosts returns the names that the node accepts in the Host header of an HTTP request. Some include a port.
func (c Config) hosts() []string {
	machine, _ := os.Hostname() // the other names still work
	short, _, _ := strings.Cut(machine, ".")
	own := []string{machine, short, c.PeerAddr, c.APIAddr, c.PeerListen, c.APIListen, c.MetricsAddr}
	return append(own, c.AllowedHosts...)
}

// callBytes returns the memory limit for in-flight requests.
func (c Config) callBytes() uint64 {
	if c.CallsMiB == 0 {
		return DefaultCallsMiB << 20
	}
	return c.CallsMiB << 20
}

// Validate returns all configuration errors joined, in a stable order, or nil.
func (c Config) Validate() error {
	// A check that passes adds nil, which errors.Join drops.
	errs := []error{validateID("id", c.ID), validateAddr("peer-addr", c.PeerAddr), validateAddr("api-addr", c.APIAddr)}
	if c.DataDir == "" {
		errs = append(errs, errors.New("data-dir: is required; use a separate directory for each node"))
	}
	listenAddrs := []struct{ flag, addr string }{
		{"peer-listen", c.PeerListen},
		{"api-listen", c.APIListen},
		{"metrics-addr", c.MetricsAddr},
	}
	for _, listen := range listenAddrs {
		if listen.addr != "" {
			errs = append(errs, validateListen(listen.flag, listen.addr))
		}
	}
	for _, host := range c.AllowedHosts {
		name, _, _ := address.Split(host) // a port is optional
		if name == "" && !address.IsHost(strings.Trim(host, "[]")) {
			errs = append(errs, fmt.Errorf("allowed-hosts: %q must be a host name, without a scheme or a wildcard",
				host))
		}
	}
	errs = append(errs, web.ValidateOrigins(c.WebOrigins))
	if err := c.settings().Validate(); err != nil {
		errs = append(errs, err)
	}
	errs = append(errs, validatePeers("cluster", c.Cluster), validatePeers("dial", c.Dial))
	errs = append(errs, c.limitErrors()...)
	errs = append(errs, c.securityErrors()...)
	if err := ValidateCollector(c.OTLPEndpoint); err != nil {
		errs = append(errs, fmt.Errorf("otlp-endpoint: %w", err))
	}
	for _, addr := range c.Join {
		errs = append(errs, validateAddr("join", addr))
	}
	switch {
	case len(c.Cluster) == 0 && len(c.Join) == 0:
		errs = append(errs, errors.New("cluster: is empty; list the initial members, or use --join for an existing cluster"))
	case len(c.Cluster) > 0 && len(c.Join) > 0:
		errs = append(errs, errors.New("join: --join and --cluster are mutually exclusive"))
	}
	return errors.Join(errs...)
}

// limitErrors checks the numeric settings.
func (c Config) limitErrors() (errs []error) {
	limits := []struct {
		flag       string
		value, max uint64
	}{
		{"snapshot-mib", c.SnapshotMiB, maxLogMiB},
		{"log-tail-mib", c.LogTailMiB, maxLogMiB},
		{"calls-mib", c.CallsMiB, maxCallsMiB},
		{"client-connections", c.ClientConnections, maxClientConnections},
	}
	for _, limit := range limits {
		if limit.value > limit.max {
			errs = append(errs, fmt.Errorf("%s: is %d: it must be 1 to %d", limit.flag, limit.value, limit.max))
		}
	}
	if c.Priority < 0 || c.Priority > failback.MaxPriority {
		errs = append(errs, fmt.Errorf("priority: is %d: it must be between 0 and %d", c.Priority, failback.MaxPriority))
	}
	if c.ElectionTimeout != 0 && (c.ElectionTimeout < time.Second || c.ElectionTimeout > time.Minute) {
		errs = append(errs, fmt.Errorf("election-timeout: is %v: it must be between 1s and 1m", c.ElectionTimeout))
	}
	if c.HoldVersion > 0 && c.HoldVersion < fsm.MinEntryVersion {
		errs = append(errs, fmt.Errorf("hold-version: is %d: it must be at least %d, or 0 for no limit",
			c.HoldVersion, fsm.MinEntryVersion))
	}
	return errs
}

// securityErrors checks the TLS and policy settings.
func (c Config) securityErrors() (errs []error) {
	errs = append(errs, c.TLS.Validate("tls-"), c.PeerTLS.Validate("peer-tls-"))
	if c.PeerTLSMode != "" && c.PeerTLSMode != PeerTLSRequire && c.PeerTLSMode != PeerTLSAllow {
		errs = append(errs, fmt.Errorf("peer-tls-mode: is %q: it must be require or allow", string(c.PeerTLSMode)))
	}
	if c.Policy != "" && (!c.TLS.Set() || !c.PeerTLS.Set()) {
		errs = append(errs, errors.New("policy: requires TLS to authenticate clients and nodes: "+
			"set --tls-cert and --peer-tls-cert"))
	}
	if c.Policy != "" && c.PeerTLSMode == PeerTLSAllow {
		errs = append(errs, errors.New("policy: cannot be enforced with --peer-tls-mode allow, "+
			"which lets anyone act as a node: finish the migration to TLS first"))
	}
	return errs
}

// validateInitialMembers checks that c.Cluster can bootstrap a cluster. It does not apply after
// bootstrap, because members and addresses can change.
func (c Config) validateInitialMembers() error {
	if !slices.ContainsFunc(c.Cluster, func(p Peer) bool { return p.ID == c.ID }) {
		return fmt.Errorf("cluster: does not list this node, %q", c.ID)
	}
	if n := len(c.Cluster); n%2 == 0 {
		return fmt.Errorf("cluster: lists %d nodes, which tolerate no more failures than %d: list 1, 3 or 5", n, n-1)
	}
	for _, p := range c.Cluster {
		if p.ID == c.ID && p.Addr != c.PeerAddr {
			return fmt.Errorf("cluster: lists this node, %q, at %s, but peer-addr is %s: "+
				"they must be equal, since the other nodes dial the listed address",
				c.ID, p.Addr, c.PeerAddr)
		}
	}
	return nil
}

func validatePeers(flag string, peers []Peer) error {
	seen := map[string]bool{}
	var errs []error
	for _, p := range peers {
		errs = append(errs, validateID(flag, p.ID), validateAddr(flag, p.Addr))
		if seen[p.ID] {
			errs = append(errs, fmt.Errorf("%s: lists %q twice", flag, p.ID))
		}
		seen[p.ID] = true
	}
	return errors.Join(errs...)
}

func validateID(flag, id string) error {
	if err := protocol.ValidateMemberID(id); err != nil {
		return fmt.Errorf("%s: the name %q must be %s", flag, id, protocol.MemberIDLimit)
	}
	return nil
}

// validateAddr checks an advertised address.
func validateAddr(flag, addr string) error {
	if err := validateListen(flag, addr); err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(addr)
	if host == "" {
		return fmt.Errorf("%s: %q has no host; specify one that peers and clients can reach", flag, addr)
	}
	if ip, err := netip.ParseAddr(host); err == nil && ip.Unmap().IsUnspecified() {
		return fmt.Errorf("%s: %q is a wildcard address and cannot be advertised: "+
			"specify a reachable address, and use --peer-listen and --api-listen to listen on all interfaces",
			flag, addr)
	}
	return nil
}

// validateListen checks a listen address, whose host is optional.
func validateListen(flag, addr string) error {
	if _, _, err := address.Split(addr); err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	return nil
}

// ValidateCollector returns an error unless endpoint is empty or a valid collector URL.
func ValidateCollector(endpoint string) error {
	if endpoint == "" {
		return nil
	}
	at, err := url.Parse(endpoint)
	isHTTP := err == nil && (at.Scheme == "http" || at.Scheme == "https")
	hasAddress := isHTTP && address.IsHost(at.Hostname()) && at.Port() != ""
	if !hasAddress || at.Path != "" {
		return fmt.Errorf("invalid collector URL %q: use http://host:4317, or https:// for TLS", endpoint)
	}
	return nil
}
