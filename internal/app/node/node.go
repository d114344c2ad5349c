package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/leasenode/leasenode/internal/consensus/peer"

	"github.com/gofrs/flock"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/server/jwtauth"
	"github.com/leasenode/leasenode/raftnet"
)

// Node is a running node. Its methods are safe for concurrent use.
type Node struct {
	cfg   Config
	parts Deps

	lock *flock.Flock
	// certificates are those for clients, peerCertificates those between nodes; nil without.
	certificates, peerCertificates *tlsfiles.Source
	listeners                      listeners
	identity                       *peer.Identity
	port                           *peer.Port
	backend                        atomic.Pointer[api.Backend]
	stores                         *storage.Stores
	state                          *fsm.FSM
	raft                           atomic.Pointer[raftnet.Node]
	peers                          *peerConns
	health                         *api.Health
	tracing                        *tracing
	policy                         *policyFile // nil without a policy
	issuers                        *jwtauth.Issuers
	stalls                         stallDetector
	// disputed is set while a tie between digests persists.
	disputed atomic.Bool
	// leaderChanged carries raft's signal to the API, which starts first.
	leaderChanged chan struct{}
	// joining says that the node waits to be added to a cluster.
	joining atomic.Bool
	servers []*grpc.Server
	http    *http.Server
	web     *webServer

	ctx    context.Context
	stop   context.CancelFunc
	joined sync.WaitGroup

	failure sync.Once
	done    chan struct{} // closed after err is set
	err     error
	closing sync.Once
	closed  error
}

type listeners struct{ peer, api, http, web net.Listener }

// Open is [Start] followed by [Node.Enter]. On an error nothing is left running.
func Open(ctx context.Context, cfg Config, parts Deps) (*Node, error) {
	n, err := Start(ctx, cfg, parts)
	if err == nil {
		err = n.Enter(ctx)
	}
	if err != nil {
		return nil, err
	}
	return n, nil
}

// Start returns a node that responds on its ports, but takes no part in a cluster yet. On an error
// nothing is left running.
func Start(ctx context.Context, cfg Config, parts Deps) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	n := &Node{cfg: cfg, parts: parts, done: make(chan struct{}), leaderChanged: make(chan struct{}, 1)}
	n.ctx, n.stop = context.WithCancel(context.Background())
	if err := n.runSteps(ctx, n.registerLogMetric, n.openTestClock, n.openDirectory, n.listen, n.openPort, n.openTracing, n.openIssuers, n.serve); err != nil {
		return nil, err
	}
	n.joined.Go(n.reloadLoop)
	return n, nil
}

// Enter returns when the node takes part in its cluster. With an empty data directory it waits,
// until ctx ends, for [Node.Init] on a founder or to be added. Call it once. An error closes the node.
func (n *Node) Enter(ctx context.Context) error {
	return n.runSteps(ctx, n.join, n.openState, n.openConsensus)
}

func (n *Node) runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			if cause := n.Err(); !errors.Is(err, cause) {
				err = errors.Join(err, cause)
			}
			return errors.Join(err, n.Close())
		}
	}
	return nil
}

// openDirectory takes the directory. On a full disk it waits for space, rather than to
// start and end again and again.
func (n *Node) openDirectory(ctx context.Context) (err error) {
	if n.lock, err = lockDirectory(n.cfg.DataDir); err != nil {
		return err
	}
	return storage.WaitForSpace(ctx, storage.Config{Dir: n.cfg.DataDir, Free: n.parts.FreeSpace, Logger: n.parts.Logger.Named("disk")})
}

// listen opens all listeners before anything is written, so that a port in use costs
// nothing.
func (n *Node) listen(context.Context) error {
	rejected := rejectedConnections()
	pools, err := n.openConnPools()
	if err := errors.Join(err, n.parts.Registry.Register(rejected)); err != nil {
		return fmt.Errorf("register the metrics of connections: %w", err)
	}
	open := func(port, addr, fallback string, pool *connPool, ln *net.Listener) error {
		if addr == "" {
			addr = fallback
		}
		if addr == "" {
			return nil
		}
		opened, err := n.parts.Listen(addr)
		if err != nil {
			return fmt.Errorf("%s-addr: %w: stop the process that uses the port, or choose another port", port, err)
		}
		*ln = newConnLimit(opened, pool, rejected.WithLabelValues(port), n.parts.Logger)
		return nil
	}
	return errors.Join(
		open("peer", n.cfg.PeerListen, n.cfg.PeerAddr, pools.peer, &n.listeners.peer),
		open("api", n.cfg.APIListen, n.cfg.APIAddr, pools.client, &n.listeners.api),
		open("http", n.cfg.HTTPAddr, "", pools.http, &n.listeners.http),
		open("web", n.cfg.WebAddr, "", pools.client, &n.listeners.web),
	)
}

// openPort finds out who this node is and opens the peer port.
func (n *Node) openPort(context.Context) error {
	if err := n.openCertificates(); err != nil {
		return err
	}
	identity, err := peer.OpenIdentity(n.cfg.DataDir, n.cfg.ID)
	if err != nil {
		return withRemedy(err)
	}
	n.identity = identity
	n.peers = newPeerConns()
	n.port = peer.OpenPort(peer.PortConfig{
		Identity: identity, APIAddr: n.cfg.APIAddr, PeerAddr: n.cfg.PeerAddr, EntryVersion: n.toldVersion(), Security: n.peerSecurity(), Listener: n.listeners.peer,
		TestClock: n.parts.TestClock, Dial: n.dialPeer, AddrOf: dialAddrs(n.cfg.Dial), Expelled: n.fail,
		Timeout: n.cfg.ElectionTimeout, Seeds: n.seeds(), Applied: n.appliedIndex, Logger: n.parts.Logger.Named("port"),
	})
	n.peers.dial = n.port.DialMember
	return nil
}

// seeds returns the peer addresses of the flags.
func (n *Node) seeds() []peer.Member {
	var seeds []peer.Member
	for _, p := range n.cfg.Cluster {
		seeds = append(seeds, peer.Member{ID: p.ID, Addr: p.Addr})
	}
	for _, addr := range n.cfg.Join {
		seeds = append(seeds, peer.Member{Addr: addr})
	}
	return seeds
}

func (n *Node) appliedIndex() uint64 {
	if n.raft.Load() == nil {
		return 0
	}
	return n.state.AppliedIndex()
}

// toldVersion is the highest version of log entries that this node lets the cluster write.
func (n *Node) toldVersion() uint64 {
	version := cmp.Or(n.parts.EntryVersion, fsm.EntryVersion)
	if n.cfg.HoldVersion > 0 {
		return min(version, n.cfg.HoldVersion)
	}
	return version
}

// dialAddrs tells where to dial the nodes of that --dial.
func dialAddrs(peers []Peer) func(id string) (string, bool) {
	addrs := map[string]string{}
	for _, p := range peers {
		addrs[p.ID] = p.Addr
	}
	return func(id string) (string, bool) {
		addr, ok := addrs[id]
		return addr, ok
	}
}

// join has the node belong to a cluster, if it does not yet, and lets the members in.
func (n *Node) join(ctx context.Context) error {
	members, how := n.identity.Current(), "this node is a member of a cluster"
	if !members.Exists() {
		var err error
		if members, how, err = n.enter(ctx); err != nil {
			return err
		}
	}
	n.parts.Logger.Info(how, "cluster", members.ClusterID(), "members", strings.Join(members.Members.Names(), ","), "max_keys", n.identity.Settings.MaxKeys)
	if len(n.cfg.Cluster) > 0 {
		n.warnOfOtherSettings(n.identity.Settings)
	}
	n.port.Serve(members)
	return nil
}

// enter has a node without a cluster found one, or be added to one. It also returns which
// of the two came to be.
func (n *Node) enter(ctx context.Context) (peer.Membership, string, error) {
	const added = "this node was added to a cluster"
	if err := storage.CheckSpace(storage.Config{Dir: n.cfg.DataDir, Free: n.parts.FreeSpace}); err != nil {
		return peer.Membership{}, "", err
	}
	if len(n.cfg.Join) == 0 {
		members, err := n.found(ctx)
		replaced, ok := errors.AsType[*peer.ReplacedError](err)
		if !ok {
			return members, "the cluster is initialized", err
		}
		n.joining.Store(true)
		defer n.joining.Store(false)
		members, err = peer.Rejoin(ctx, n.port, replaced.Members)
		return members, added, err
	}
	n.joining.Store(true)
	defer n.joining.Store(false)
	members, err := peer.Join(ctx, n.port, n.cfg.Join)
	return members, added, err
}

func (n *Node) warnOfOtherSettings(founded fsm.Settings) {
	for _, d := range n.cfg.settings().Differences(founded) {
		n.parts.Logger.Warn("a flag differs from the value that the cluster was founded with; it is ignored after founding",
			"flag", "--"+d.Name, "value", d.Own, "initial_value", d.Others)
	}
}

func (n *Node) openState(context.Context) (err error) {
	n.stores, err = n.parts.OpenStores(storage.Config{
		Dir: n.cfg.DataDir, Free: n.parts.FreeSpace, Log: n.cfg.LogStore, Initialized: n.identity.Joined, Logger: n.parts.Logger.Named("disk"), Registry: n.parts.Registry,
		OnFailure: n.parts.Exit, OnHang: n.parts.Exit, IsLeader: n.elected, VerifySnapshot: fsm.VerifySnapshot,
	})
	if err != nil {
		return err
	}
	if err := raftnet.InitLog(n.identity, n.raftStores()); err != nil {
		return err
	}
	n.state, err = fsm.Open(fsm.Config{
		Dir: filepath.Join(n.cfg.DataDir, "state"), Logger: n.parts.Logger.Named("state"), OnFailure: n.stateFailed, EntryVersion: n.parts.EntryVersion, EventLog: n.parts.EventLog,
		Limits: n.parts.StateLimits, Yield: n.parts.Yield,
	})
	return err
}

// stateFailed stops the node because its state machine has failed.
func (n *Node) stateFailed(err error) {
	if _, corrupt := errors.AsType[*fsm.CorruptStateError](err); corrupt {
		err = fmt.Errorf("%w: restart the node, which rebuilds the state from its snapshot and log; if this happens again, check the memory and the disk, and replace the member (leasenode member replace)", err)
	}
	n.fail(err)
}

func (n *Node) raftStores() raftnet.Stores {
	return raftnet.Stores{Logs: n.stores.Logs, Stable: n.stores.Stable, Snapshots: n.stores.Snapshots, SnapshotBytes: n.stores.SnapshotBytes}
}

// elected reports whether this node is the leader for raft.
func (n *Node) elected() bool {
	r := n.raft.Load()
	return r != nil && r.Elected()
}

// openConsensus takes part in the cluster, and serves from it from then on.
func (n *Node) openConsensus(ctx context.Context) error {
	if err := cmp.Or(n.port.Contact(ctx), context.Cause(ctx)); err != nil {
		return err
	}
	r, err := raftnet.Open(raftnet.Config{
		ID: n.identity.ServerID(), Settings: n.identity.Settings, EpochFloor: n.identity.Current().EpochFloor, FSM: n.state,
		Transport: n.parts.NewTransport(n.port, n.parts.Logger.Named("transport")),
		Peers:     n.port.Pings(), Members: n.port, Committed: n.port.Committed,
		Stores: n.raftStores(), Abstain: n.stores.Full, Clock: n.parts.Clock, TestClock: n.parts.TestClock, Tuning: n.cfg.tuning(n.parts.Tuning),
		Logger: n.parts.Logger, Metrics: raftnet.NewMetrics(n.parts.Registry),
		Trace:     n.tracing.entries(),
		OnFailure: func(err error) { n.fail(&storage.Error{Op: "install a snapshot", Dir: n.cfg.DataDir, Err: err}) },
	})
	if err != nil {
		return err
	}
	r.NotifyLeaderChange(n.leaderChanged)
	n.raft.Store(r)
	backend := api.Backend{Consensus: consensus{r, n.identity.ClusterID(), n.port}, State: state{n.state}}
	if n.parts.Wrap != nil {
		backend.Consensus, backend.State = n.parts.Wrap(backend.Consensus, backend.State)
	}
	n.backend.Store(&backend)
	return nil
}

// serve answers from the start on: a node that waits for its cluster says so.
func (n *Node) serve(context.Context) error {
	waits := starting{n.cfg.ID, n.identity, n.port, n.cfg.Cluster, &n.joining}
	n.backend.Store(&api.Backend{Consensus: waits, State: waits})
	n.stalls.applied = n.appliedIndex
	parts := api.Node{
		ID: n.cfg.ID, APIAddr: n.cfg.APIAddr, WebAddr: toldWebAddr(n.listeners.web, n.cfg.APIAddr), Version: n.cfg.Version, TestClock: n.parts.TestClock, Backend: func() api.Backend { return *n.backend.Load() },
		Peers: n.peers, Logger: n.parts.Logger.Named("api"), Rejections: api.NewRejectionLog(), Calls: api.NewCallBudget(n.cfg.callBytes()),
		Credentials: insecure.NewCredentials(), Trace: n.tracing.calls(), LeaderChanged: n.leaderChanged, Condition: n.condition, Stalled: n.stalls.stalled,
		Limits: n.parts.APILimits, Watch: n.parts.Watch, Unauthenticated: n.unauthenticatedPorts(),
	}
	var anonymous func() bool
	if n.cfg.Policy != "" {
		control, err := n.openPolicy()
		if err != nil {
			return err
		}
		parts.Access, anonymous = control, func() bool { return control.Policy().HasTokens() }
	}
	if n.certificates != nil {
		parts.Credentials = credentials.NewTLS(n.certificates.Server(anonymous, "h2"))
	}
	n.health = api.NewHealth(parts)
	metrics := newMetrics(n.parts.Logger)
	if err := metrics.register(n.parts.Registry, parts, n.health); err != nil {
		return err
	}
	backups, err := openBackups(n)
	if err != nil {
		return err
	}
	parts.Backup, parts.Init = backups.save, n.Init
	parts.OnMismatch = metrics.mismatch
	public, err := api.NewPublicServer(parts, n.health, n.parts.Registry)
	if err != nil {
		return fmt.Errorf("start the API: %w", err)
	}
	between := api.NewPeerServer(parts)
	n.servers = []*grpc.Server{public.Server, between}
	if err := n.serveWeb(public.Gateway); err != nil {
		return err
	}
	n.joined.Go(func() { n.serveUntilStopped("API", func() error { return public.Serve(n.listeners.api) }) })
	n.joined.Go(func() {
		n.serveUntilStopped("peer", func() error { return between.Serve(n.port.Listener(peer.PurposeCall)) })
	})
	n.health.Start()
	n.joined.Go(func() { n.monitorLoop(parts, metrics) })
	n.serveHTTP(parts)
	return nil
}

func (n *Node) serveUntilStopped(what string, serve func() error) {
	if err := serve(); err != nil && n.ctx.Err() == nil {
		n.fail(fmt.Errorf("the %s server failed: %w", what, err))
	}
}

// fail ends the node: the first cause counts.
func (n *Node) fail(err error) {
	n.failure.Do(func() {
		n.parts.Logger.Error("this node stops", "error", err)
		n.err = err
		close(n.done)
	})
}

// Done is closed when the node has met something that it must not go on with. It
// still has to be closed.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err returns why Done was closed, nil before.
func (n *Node) Err() error {
	select {
	case <-n.done:
		return n.err
	default:
		return nil
	}
}

// Close stops the node and returns when everything of it has ended: it refuses new
// calls, hands leadership over if it has it, and closes its files. Idempotent.
func (n *Node) Close() error {
	n.closing.Do(func() { n.closed = n.shutDown() })
	return n.closed
}

func (n *Node) shutDown() error {
	var errs []error
	if n.health != nil {
		n.health.Close()
	}
	n.stop()
	if r := n.raft.Load(); r != nil {
		errs = append(errs, r.Close())
	}
	for _, s := range n.servers {
		s.Stop()
	}
	if n.http != nil {
		errs = append(errs, n.http.Close())
	}
	if n.web != nil {
		errs = append(errs, n.web.close())
	}
	if n.peers != nil {
		errs = append(errs, n.peers.close())
	}
	if n.port != nil {
		errs = append(errs, n.port.Close())
	}
	n.joined.Wait()
	if n.issuers != nil {
		n.issuers.Close()
	}
	errs = append(errs, n.tracing.close())
	if n.state != nil {
		errs = append(errs, n.state.Close())
	}
	if n.stores != nil {
		errs = append(errs, n.stores.Close())
	}
	return errors.Join(append(errs, n.release())...)
}

// release gives back what others may be waiting for. Listeners that a server has
// taken are closed already.
func (n *Node) release() error {
	var errs []error
	for _, ln := range []net.Listener{n.listeners.peer, n.listeners.api, n.listeners.http, n.listeners.web} {
		if ln == nil {
			continue
		}
		if err := ln.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	if n.lock != nil {
		errs = append(errs, n.lock.Close())
	}
	return errors.Join(errs...)
}
