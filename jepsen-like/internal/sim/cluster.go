package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
	"github.com/leasenode/leasenode/raftnet"
)

// Config configures a [Cluster].
type Config struct {
	// Seed determines network delays, disk delays and clock drift.
	Seed           uint64
	Nodes, Holders int
	Tuning         raftnet.Tuning
	// Dir is the parent of the nodes' data directories.
	Dir string
	// Logger, if set, receives the nodes' logs.
	Logger hclog.Logger
	// Recorder, if set, receives node events.
	Recorder *history.Recorder
}

// Cluster runs real nodes in this process, on a simulated network, clocks and disks. Create and
// close it inside a testing/synctest bubble. It implements [faults.Target], and is safe for
// concurrent use.
type Cluster struct {
	options  Config
	seed     uint64
	dir      string // contains the nodes' data directories
	logger   hclog.Logger
	began    time.Time // time 0 of [Cluster.Now]
	network  *network
	oracle   *logOracle   // records every log entry that any node writes
	injector injector     // decides when failpoints fire
	checks   checkCounter // counts how often each check was made
	machines []*machine   // the hosts of the nodes
	holders  []*replica   // the hosts of the holders
	// sessionPolicy restricts sessions; see policy.go. It is set before any node starts.
	sessionPolicy
	// operator changes the membership, as an administrator would. It is nil if the membership is fixed.
	operator   *workload.Operator
	wg         sync.WaitGroup
	firstStart sync.Once

	mu      sync.Mutex
	closed  bool
	links   map[route]faults.LinkState // the injected link faults, without the effects of pauses
	failure error                      // of the simulation itself
}

var _ faults.Target = (*Cluster)(nil)

// NewCluster returns a cluster of nodes n1, n2, ..., none of them started.
func NewCluster(cfg Config) (*Cluster, error) {
	dir, err := os.MkdirTemp(cfg.Dir, "leasenode-sim-")
	if err != nil {
		return nil, fmt.Errorf("create cluster directory: %w", err)
	}
	c := &Cluster{
		options: cfg,
		seed:    cfg.Seed,
		dir:     dir,
		logger:  cfg.Logger,
		began:   time.Now(),
		network: newNetwork(cfg.Seed),
		oracle:  newLogOracle(),
		links:   map[route]faults.LinkState{},
	}
	c.injector.random = newRandom(cfg.Seed, "failpoints")
	if c.logger == nil {
		c.logger = hclog.NewNullLogger()
	}

	const clockStream = 0x636c6f636b // separates these random numbers from the others of the seed
	random := rand.New(rand.NewPCG(cfg.Seed, clockStream))
	var peers []node.Peer
	for i := range cfg.Nodes {
		peers = append(peers, node.Peer{ID: nodeName(i), Addr: peerAddr(i)})
	}
	for i := range cfg.Nodes {
		m := &machine{
			cluster: c,
			host:    host(i),
			tuning:  cfg.Tuning,
			drift:   drawDrift(random, nodeDrift),
			config: node.Config{
				ID:       nodeName(i),
				PeerAddr: peerAddr(i),
				APIAddr:  apiAddr(i),
				Cluster:  peers,
				DataDir:  "set at each start",

				AllowUnauthenticated: true, // the addresses are those of the simulated network
			},
		}
		m.dir, err = os.MkdirTemp(dir, nodeName(i)+"-")
		if err != nil {
			return nil, errors.Join(err, os.RemoveAll(dir))
		}
		m.clock = newClock(m.drift)
		// The time of day is wrong by up to two hours in either direction.
		m.clock.wallOffset = time.Duration(random.Int64N(int64(4*time.Hour))) - 2*time.Hour
		c.machines = append(c.machines, m)
	}

	for i := range cfg.Holders {
		c.holders = append(c.holders, newReplica(c, i, drawDrift(random, holderDrift)))
	}
	return c, nil
}

// Maximum clock drift in the absence of clock faults.
const (
	nodeDrift   = 0.01
	holderDrift = 0.05
)

// drawDrift draws a clock's drift between -most and most.
func drawDrift(random *rand.Rand, most float64) float64 { return (2*random.Float64() - 1) * most }

func nodeName(i int) string { return fmt.Sprintf("n%d", i+1) }
func peerAddr(i int) string { return nodeName(i) + ":7101" }
func apiAddr(i int) string  { return nodeName(i) + ":7201" }

// hostOf returns the host of a node's name or address, such as "n1:7101", or false if there is no such node.
func (c *Cluster) hostOf(addr string) (host, bool) {
	name, _, _ := strings.Cut(addr, ":")
	for i, m := range c.machines {
		if m.config.ID == name {
			return host(i), true
		}
	}
	return plainClientHost, false
}

// Now returns the time since the cluster was created.
func (c *Cluster) Now() time.Duration { return time.Since(c.began) }

// Endpoints returns the nodes' client addresses.
func (c *Cluster) Endpoints() []string {
	var endpoints []string
	for _, m := range c.machines {
		endpoints = append(endpoints, m.config.APIAddr)
	}
	return endpoints
}

// StartAll starts all nodes that are not running. The first call also initializes the cluster, with those
// nodes that are not configured to join later.
func (c *Cluster) StartAll() {
	var initial []string
	for _, m := range c.machines {
		m.start()
		if len(m.config.Join) == 0 {
			initial = append(initial, m.config.APIAddr)
		}
	}
	c.firstStart.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
		defer cancel()
		err := c.Init(ctx, initial...)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.recordFailureLocked(err)
	})
}

// Init performs "leasenode init" on endpoints, or on all nodes if there are none.
func (c *Cluster) Init(ctx context.Context, endpoints ...string) error {
	operator, err := c.Client(endpoints...)
	if err != nil {
		return err
	}
	_, err = operator.Init(ctx, lease.InitRequest{})
	return errors.Join(err, operator.Close())
}

// Close kills all nodes and waits for them. It returns any errors of the simulator itself.
func (c *Cluster) Close() error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.killAll("end of run")
	c.wg.Wait()
	c.network.close()
	return errors.Join(c.failure, os.RemoveAll(c.dir))
}

func (c *Cluster) killAll(why string) {
	for _, m := range c.machines {
		m.kill(m.running(), "killed", why)
	}
}

// recordFailureLocked records an error of the simulator, for Close to return. A nil error has no effect.
func (c *Cluster) recordFailureLocked(err error) { c.failure = errors.Join(c.failure, err) }

// dialFrom returns a dialer for connections from h.
func (c *Cluster) dialFrom(h host) func(ctx context.Context, addr string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		to, ok := c.hostOf(addr)
		if !ok {
			return nil, fmt.Errorf("unknown host %s", addr)
		}
		return c.network.dial(ctx, h, to, addr)
	}
}

// dial connects a node's process to another.
func (c *Cluster) dial(ctx context.Context, proc *process, addr string) (net.Conn, error) {
	conn, err := c.dialFrom(proc.machine.host)(ctx, addr)
	if err != nil {
		return nil, err
	}
	if proc.isDead() { // died meanwhile
		_ = conn.Close()
		return nil, net.ErrClosed
	}
	return peerConn{conn.(*connEnd), proc}, nil
}

// Client returns a client for endpoints, or for all nodes if there are none.
func (c *Cluster) Client(endpoints ...string) (*client.Client, error) {
	if len(endpoints) == 0 {
		endpoints = c.Endpoints()
	}
	return client.Dial(endpoints, client.WithDialer(c.dialFrom(plainClientHost)))
}
