package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

// Program identifies the node implementation.
type Program string

// The node implementations.
const (
	Leasenode Program = "leasenode"
	Chaosnode Program = "chaosnode"
)

// Config configures [Open].
type Config struct {
	// Dir is the cluster's directory. It is created if necessary, and must not contain node data.
	Dir string
	// Nodes is the number of nodes. It must be positive and odd.
	Nodes int
	// Program is the node implementation, and Binary is its path.
	Program Program
	Binary  string
	// OldBinary is an optional older version of Binary, to test upgrades and downgrades. All nodes start with
	// it, and all but the first switch versions at every restart. The first keeps the old one, so that the
	// cluster never moves to a log format that the old version cannot read.
	OldBinary string
	// Broken names a bug to inject into chaosnode, if any.
	Broken string
	// PowerCuts enables [Cluster.CutPower]. See [CheckPowerCuts] for what it needs.
	PowerCuts bool
	// Flags are added to the command line of each node.
	Flags []string
	// OnEvent, if set, receives node events. Calls are serialized, and must not call the cluster.
	OnEvent func(history.NodeEvent)
	// Now is the harness's clock; nil for the time since Open.
	Now func() time.Duration
}

func (c Config) validate() error {
	var errs []error
	if c.Nodes < 1 || c.Nodes%2 == 0 {
		errs = append(errs, fmt.Errorf("node count is %d: it must be positive and odd", c.Nodes))
	}
	if c.Program != Leasenode && c.Program != Chaosnode {
		errs = append(errs, fmt.Errorf("unknown program %q: want %s or %s", c.Program, Leasenode, Chaosnode))
	}
	if c.Broken != "" && c.Program != Chaosnode {
		errs = append(errs, fmt.Errorf("only %s supports injected bugs (%s)", Chaosnode, c.Broken))
	}
	if c.Dir == "" || c.Binary == "" {
		errs = append(errs, errors.New("a directory and a binary are required"))
	}
	return errors.Join(errs...)
}

// Cluster is a running cluster. The methods of [faults.Target] are for one goroutine at
// a time; all others are safe for concurrent use.
type Cluster struct {
	cfg     Config
	members []*member
	ports   *portblock.Block
	network *network

	// operator changes the membership, as an administrator would. It is nil if the membership is fixed.
	// SetMember runs its requests in the background with changesCtx. Close cancels them with cancelChanges,
	// and waits for changes.
	operator      *workload.Operator
	changes       sync.WaitGroup
	changesCtx    context.Context
	cancelChanges context.CancelFunc

	eventMu   sync.Mutex // serializes calls of cfg.OnEvent
	closeOnce sync.Once
	closeErr  error
}

var _ faults.Target = (*Cluster)(nil)

// Open starts a cluster and returns when it is initialized; [Cluster.Ready] waits until
// the nodes serve requests. On an error nothing is left running.
func Open(ctx context.Context, cfg Config) (*Cluster, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("start a cluster: %w", err)
	}
	if cfg.Now == nil {
		began := time.Now()
		cfg.Now = func() time.Duration { return time.Since(began) }
	}

	c := &Cluster{cfg: cfg}
	c.changesCtx, c.cancelChanges = context.WithCancel(context.Background())
	if err := errors.Join(c.prepare(), ctx.Err()); err != nil {
		return nil, errors.Join(fmt.Errorf("start a cluster: %w", err), c.Close())
	}
	for i := range c.members {
		if err := c.Start(i); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}

	if err := c.initialize(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("initialize the cluster: %w", err), c.Close())
	}
	return c, nil
}

// prepare sets up ports, proxies and directories.
func (c *Cluster) prepare() error {
	n := c.cfg.Nodes
	var err error
	c.ports, err = portblock.Claim()
	if err != nil {
		return err
	}

	addrs, err := takeAddresses(c.ports, n)
	if err != nil {
		return err
	}
	c.network, err = openNetwork(addrs)
	if err != nil {
		return err
	}

	var peerList []string
	for i, addr := range addrs.peers {
		peerList = append(peerList, nodeName(i)+"="+addr)
	}
	for i := range n {
		m := &member{
			cluster: c,
			index:   i,
			id:      nodeName(i),
			api:     addrs.apis[i],
			dir:     filepath.Join(c.cfg.Dir, nodeName(i)),
			log:     filepath.Join(c.cfg.Dir, nodeName(i)+".log"),
		}
		m.args = c.arguments(m, addrs.peers[i], strings.Join(peerList, ","))
		if err := m.createDir(); err != nil {
			return err
		}
		c.members = append(c.members, m)
	}
	return nil
}

// arguments returns a node's command line. peer is its own peer address, and peerList has those of all nodes.
// The node listens on its own addresses, but advertises a proxy to clients (--api-addr), and reaches its
// peers through proxies (--dial).
func (c *Cluster) arguments(m *member, peer, peerList string) []string {
	args := []string{"serve"}
	if c.cfg.Program == Chaosnode {
		args = append(args, "--control", "--broken", c.cfg.Broken)
	}
	args = append(args,
		"--id", m.id, "--data-dir", m.dir, "--peer-addr", peer, "--cluster", peerList,
		"--api-addr", c.Endpoints()[m.index], "--api-listen", m.api,
	)
	if dial := c.network.dialFlag(m.index); dial != "" {
		args = append(args, "--dial", dial)
	}
	return append(args, c.cfg.Flags...)
}

// Close kills all nodes and waits for them to exit. It is idempotent.
func (c *Cluster) Close() error {
	c.closeOnce.Do(func() {
		var errs []error
		c.cancelChanges()
		c.changes.Wait()
		for _, m := range c.members {
			errs = append(errs, m.close())
		}
		if c.network != nil {
			c.network.close()
		}
		if c.ports != nil {
			_ = c.ports.Close()
		}
		c.closeErr = errors.Join(errs...)
	})
	return c.closeErr
}

// Names returns the names of the nodes, in order.
func (c *Cluster) Names() []string {
	var names []string
	for _, m := range c.members {
		names = append(names, m.id)
	}
	return names
}

// Endpoints returns the addresses of the client proxies, in node order.
func (c *Cluster) Endpoints() []string { return c.network.advertised.Endpoints() }

// Direct returns the nodes' own client addresses, in order. They bypass network faults.
func (c *Cluster) Direct() []string {
	var addrs []string
	for _, m := range c.members {
		addrs = append(addrs, m.api)
	}
	return addrs
}

// Log returns the path of a node's log.
func (c *Cluster) Log(node int) string { return c.members[node].log }

// PID returns the process id of a node; false if it does not run.
func (c *Cluster) PID(node int) (int, bool) {
	p := c.members[node].running()
	if p == nil {
		return 0, false
	}
	return p.PID(), true
}

func (c *Cluster) recordEvent(m *member, what, detail string) {
	if c.cfg.OnEvent == nil {
		return
	}
	c.eventMu.Lock()
	defer c.eventMu.Unlock()
	c.cfg.OnEvent(history.NodeEvent{Node: m.id, What: what, At: c.cfg.Now(), Detail: detail})
}
