// Package nodetest runs a cluster of real nodes in the process of a test, with real files. Its network is
// either real sockets, or in memory for the fake clock. Package clustertest runs one process for each node.
//
// It is for tests only. Start reading at [New].
package nodetest

import (
	"context"
	"fmt"
	"math"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// startTimeout is how long a node may take to start. On real sockets, [polltest.Limit] extends it.
const startTimeout = 90 * time.Second

// Network carries all connections of a cluster. Addresses have the form host:port.
type Network interface {
	Listen(addr string) (net.Listener, error)
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// sockets is the network of the operating system.
type sockets struct{}

func (sockets) Listen(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }

func (sockets) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

// Cluster is a cluster whose nodes are numbered from 0. Its methods are safe for concurrent use.
// A test may change the fields while no method runs.
type Cluster struct {
	// Dir has a data directory for each node, named by its id.
	Dir string
	// Peers and APIs have the ids and addresses of the nodes.
	Peers []node.Peer
	APIs  []string
	// InitialMembers is how many of Peers bootstrap the cluster. The others join it.
	InitialMembers int
	// ManualInit leaves init to the test. Otherwise the cluster is initialized as soon as all
	// initial members are running.
	ManualInit bool
	// IgnoreCloseErrors is for nodes with injected disk failures.
	IgnoreCloseErrors bool

	t           testing.TB
	network     Network
	configure   func(i int, cfg *node.Config, deps *node.Deps)
	initialized atomic.Bool

	mu        sync.Mutex
	ports     *portblock.Block        // nil unless the network is sockets
	listeners map[string]net.Listener // reserved, and not yet taken by a node
	nodes     map[string]*node.Node   // by id
}

// New returns a cluster of n stopped nodes, named n1, n2 and so on. configure runs before each
// start of a node. The cluster uses real sockets, and closes when the test ends.
func New(t testing.TB, n int, configure func(i int, cfg *node.Config, deps *node.Deps)) *Cluster {
	t.Helper()
	return NewOn(t, sockets{}, n, configure)
}

// NewOn is [New] on another network. On a pipenet.Loopback, the cluster can run in a bubble of testing/synctest.
func NewOn(t testing.TB, network Network, n int, configure func(i int, cfg *node.Config, deps *node.Deps)) *Cluster {
	t.Helper()
	c := &Cluster{
		Dir:            t.TempDir(),
		InitialMembers: n,
		t:              t,
		configure:      configure,
		network:        network,
		listeners:      map[string]net.Listener{},
		nodes:          map[string]*node.Node{},
	}
	if c.usesSockets() {
		c.ports = porttest.Claim(t)
	}

	t.Cleanup(c.Close)
	for i := range n {
		c.Peers = append(c.Peers, node.Peer{ID: fmt.Sprintf("n%d", i+1), Addr: c.Reserve()})
		c.APIs = append(c.APIs, c.Reserve())
	}
	return c
}

// Network returns the network on which the nodes listen.
func (c *Cluster) Network() Network { return c.network }

func (c *Cluster) usesSockets() bool { return c.network == sockets{} }

// Reserve returns a loopback address that no other test uses. It listens there immediately, and hands the listener
// to the first node that asks for that address. The port stays reserved while that node is down.
func (c *Cluster) Reserve() string {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	addr := "127.0.0.1:0"
	if c.usesSockets() { // other processes must not take the port while its node is down
		addrs, err := c.ports.Addrs(1)
		if err != nil {
			c.t.Fatal(err)
		}
		addr = addrs[0]
	}
	ln, err := c.network.Listen(addr)
	if err != nil {
		c.t.Fatal(err)
	}
	addr = ln.Addr().String()
	c.listeners[addr] = ln
	return addr
}

// listen is the nodes' replacement for net.Listen. It returns the listener from Reserve the first time, and a new
// one after a restart.
func (c *Cluster) listen(addr string) (net.Listener, error) {
	c.mu.Lock()
	ln := c.listeners[addr]
	delete(c.listeners, addr)
	c.mu.Unlock()
	if ln != nil {
		return ln, nil
	}
	return c.network.Listen(addr)
}

// Config returns the configuration of node i, before the test's changes.
func (c *Cluster) Config(i int) node.Config {
	cfg := node.Config{
		ID:       c.Peers[i].ID,
		DataDir:  filepath.Join(c.Dir, c.Peers[i].ID),
		PeerAddr: c.Peers[i].Addr,
		APIAddr:  c.APIs[i],
		Cluster:  c.Peers[:c.InitialMembers],
	}
	if i >= c.InitialMembers {
		cfg.Cluster = nil
		for _, p := range c.Peers[:i] {
			cfg.Join = append(cfg.Join, p.Addr)
		}
	}
	return cfg
}

// Open starts node i, and waits until it has entered the cluster. Unlike with [Cluster.Start], the caller has to
// close the node.
func (c *Cluster) Open(ctx context.Context, i int) (*node.Node, error) {
	cfg := c.Config(i)
	deps := node.SystemDeps(hclog.NewNullLogger())
	deps.Listen = c.listen
	if !c.usesSockets() {
		deps.Dial = c.network.Dial
		deps.DialService = c.network.Dial
	}
	// Followers normally replace a leader after a short silence. Here, the nodes of many tests share one process,
	// and on a busy machine a response can take a second. Tolerate a longer silence, so that the leader changes
	// only when the test wants it to.
	deps.Tuning.MinSilence = deps.Tuning.ElectionTimeout
	// For the same reason, a leader that is late is not overloaded, and must not reject new leases.
	deps.Tuning.RenewalLoad = math.Inf(1)
	c.configure(i, &cfg, &deps)
	n, err := node.Start(ctx, cfg, deps)
	if err != nil {
		return nil, err
	}
	// In a new cluster, Enter blocks until some node is told to initialize the cluster. Node 0 gets that request.
	if i == 0 && !c.ManualInit && !c.initialized.Load() {
		stopInit := initInBackground(ctx, n)
		defer stopInit()
	}

	if err := n.Enter(ctx); err != nil {
		return nil, err
	}
	c.initialized.Store(true)
	return n, nil
}

// initInBackground retries Init until it succeeds or stop is called. It bypasses the API, whose
// credentials only the test knows.
func initInBackground(ctx context.Context, n *node.Node) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(20 * time.Millisecond):
			}
			if _, err := n.Init(ctx, lease.InitRequest{}); err == nil {
				return
			}
		}
	})

	return func() {
		cancel()
		running.Wait()
	}
}

// TryStart opens node i, which runs until [Cluster.Stop] or [Cluster.Close].
func (c *Cluster) TryStart(ctx context.Context, i int) error {
	n, err := c.Open(ctx, i)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[c.Peers[i].ID] = n
	return nil
}

// Start starts node i, and marks the test as failed if it cannot.
func (c *Cluster) Start(i int) {
	c.t.Helper()
	timeout := startTimeout
	if c.usesSockets() {
		timeout = max(timeout, polltest.Limit())
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	c.t.Cleanup(cancel)
	if err := c.TryStart(ctx, i); err != nil {
		c.t.Errorf("start %s: %v", c.Peers[i].ID, err)
	}
}

// StartNodes starts all nodes concurrently, and stops the test if it has failed. It does not wait
// for a leader.
func (c *Cluster) StartNodes() {
	c.t.Helper()
	c.forEach(c.Start)
	if c.t.Failed() {
		c.t.FailNow()
	}
}

// Node returns node i; nil before its start and after [Cluster.Stop].
func (c *Cluster) Node(i int) *node.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[c.Peers[i].ID]
}

// Stop closes node i, if it was started.
func (c *Cluster) Stop(i int) {
	c.t.Helper()
	c.mu.Lock()
	n := c.nodes[c.Peers[i].ID]
	delete(c.nodes, c.Peers[i].ID)
	c.mu.Unlock()
	if n == nil {
		return
	}
	if err := n.Close(); err != nil && !c.IgnoreCloseErrors {
		c.t.Errorf("stop %s: %v", c.Peers[i].ID, err)
	}
}

// Close stops all nodes concurrently and frees the reserved addresses. It is idempotent.
func (c *Cluster) Close() {
	c.forEach(c.Stop)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, ln := range c.listeners {
		_ = ln.Close()
	}
}

func (c *Cluster) forEach(do func(i int)) {
	var done sync.WaitGroup
	for i := range c.Peers {
		done.Go(func() { do(i) })
	}
	done.Wait()
}

// Client returns a client of the given nodes, or of all if there are none. It closes when the
// test ends.
func (c *Cluster) Client(nodes []int, options ...client.Option) *client.Client {
	c.t.Helper()
	endpoints := c.APIs
	if len(nodes) > 0 {
		endpoints = nil
		for _, i := range nodes {
			endpoints = append(endpoints, c.APIs[i])
		}
	}

	dialed, err := c.Dial(endpoints, options...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = dialed.Close() })
	return dialed
}

// Dial is the function [Dial] on the cluster's network.
func (c *Cluster) Dial(endpoints []string, options ...client.Option) (*client.Client, error) {
	if !c.usesSockets() {
		// The default clock comes from the kernel, and so is real even in a bubble.
		defaults := []client.Option{client.WithDialer(c.network.Dial), client.WithClock(lease.NewSystemClock())}
		options = append(defaults, options...)
	}
	return Dial(endpoints, options...)
}

// Dial is [client.Dial] with a long hedge delay, the time after which a client sends a second copy of an
// unanswered request. On a busy machine, the default would cause such copies, and they would distort the events,
// log entries, metrics and spans that tests count.
func Dial(endpoints []string, options ...client.Option) (*client.Client, error) {
	return client.Dial(endpoints, append([]client.Option{client.WithHedgeDelay(10 * time.Second)}, options...)...)
}
