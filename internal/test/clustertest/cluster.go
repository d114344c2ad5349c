// Package clustertest runs multi-process clusters for tests. A cluster stops with its test, and
// prints its logs if the test failed.
package clustertest

import (
	"context"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/lease"
)

// Timeout limits a wait in the suites that only "make test-full" runs. The cluster's own waits use [polltest.Limit].
const Timeout = 90 * time.Second

// Cluster is a cluster on loopback. Node 0 has the ID n1. Methods fail the test on error, and must
// be called from the test's goroutine.
type Cluster struct {
	T *testing.T
	// Binary is the path of leasenode.
	Binary string
	// Nodes, Peers (the --cluster value) and Flags (optional extra serve flags) can be changed
	// while a node is stopped, and apply to its next start.
	Nodes []proccluster.Node
	Peers string
	Flags func(node int) []string
	// Options are those of the clients that Dial returns.
	Options []client.Option
	// Command, unless it is nil, replaces the command of a node.
	Command func(node int) proccluster.Command

	ports     *portblock.Block
	processes proccluster.Cluster // the latest of each node; nil for one that has never been started
}

// New returns a cluster of n stopped nodes.
func New(t *testing.T, binary string, n int) *Cluster {
	t.Helper()
	c := &Cluster{T: t, Binary: binary, ports: porttest.Claim(t), processes: make(proccluster.Cluster, n)}
	logs := t.TempDir()
	for k := range n {
		id := proccluster.NodeID(k)
		c.Nodes = append(c.Nodes, proccluster.Node{
			ID:       id,
			DataDir:  t.TempDir(),
			Log:      filepath.Join(logs, id+".log"),
			PeerAddr: c.FreeAddr(),
			APIAddr:  c.FreeAddr(),
		})
	}

	c.Peers = proccluster.ClusterFlag(c.Nodes)
	t.Cleanup(func() {
		for k, run := range c.processes {
			if run != nil && t.Failed() { // before any node is killed
				t.Logf("last log lines of %s:\n%s", c.Nodes[k].ID, run.LastLines(30))
			}
		}
		c.KillAll()
	})
	return c
}

// Start starts a cluster of n nodes and waits until it is serving.
func Start(t *testing.T, binary string, n int) *Cluster {
	t.Helper()
	c := New(t, binary, n)
	c.StartAll()
	c.AwaitServing()
	return c
}

// FreeAddr returns an address that belongs to the cluster.
func (c *Cluster) FreeAddr() string {
	c.T.Helper()
	addrs, err := c.ports.Addrs(1)
	if err != nil {
		c.T.Fatal(err)
	}
	return addrs[0]
}

// Start starts a stopped node.
func (c *Cluster) Start(node int) *proccluster.Process {
	c.T.Helper()
	n := c.Nodes[node]
	var flags []string
	if c.Flags != nil {
		flags = append(flags, c.Flags(node)...)
	}

	command := proccluster.Command{Path: c.Binary, Args: n.ServeArgs(c.Peers, flags...)}
	if c.Command != nil {
		command = c.Command(node)
	}

	command.Name = n.ID
	command.Log = n.Log
	run, err := proccluster.Start(command)
	if err != nil {
		c.T.Fatal(err)
	}
	c.processes[node] = run
	return run
}

// StartAll starts all nodes. If none has run before, it also initializes the cluster.
func (c *Cluster) StartAll() {
	c.T.Helper()
	first := !slices.ContainsFunc(c.processes, func(run *proccluster.Process) bool { return run != nil })
	for node := range c.Nodes {
		c.Start(node)
	}
	if first {
		c.Init()
	}
}

// Init bootstraps the cluster, as "leasenode init" does, through a client of the given nodes, or of all if none is
// given. It fails if any node exits.
func (c *Cluster) Init(nodes ...int) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), polltest.Limit())
	defer cancel()
	client := c.Dial(nodes...)
	defer func() { _ = client.Close() }()
	if err := c.processes.Init(ctx, client); err != nil {
		c.T.Fatal(err)
	}
}

// Restart stops a node, if it runs, starts it, and waits until it is healthy.
func (c *Cluster) Restart(node int) {
	c.T.Helper()
	if err := c.processes[node].Stop(polltest.Limit()); err != nil {
		c.T.Fatal(err)
	}

	c.Start(node)
	client := c.Dial(node)
	c.Eventually(c.Nodes[node].ID+" is healthy", func(ctx context.Context) bool {
		status, err := client.Status(ctx)
		if err != nil {
			return false
		}
		for _, m := range status.Members {
			if m.ID == c.Nodes[node].ID && m.Healthy {
				return true
			}
		}
		return false
	})
}

// Run returns the latest process of a node.
func (c *Cluster) Run(node int) *proccluster.Process { return c.processes[node] }

// Signal sends a signal to a node.
func (c *Cluster) Signal(node int, s syscall.Signal) {
	c.T.Helper()
	if err := c.processes[node].Signal(s); err != nil {
		c.T.Fatal(err)
	}
}

// Kill kills a node if it is running, and waits for it to exit.
func (c *Cluster) Kill(node int) {
	c.T.Helper()
	if run := c.processes[node]; run != nil {
		if err := run.Kill(); err != nil {
			c.T.Error(err)
		}
	}
}

// KillAll kills all nodes at once.
func (c *Cluster) KillAll() {
	c.T.Helper()
	if err := c.processes.Kill(); err != nil {
		c.T.Error(err)
	}
}

// AwaitExit waits for a node to exit, and returns its exit code and output.
func (c *Cluster) AwaitExit(node int) (code int, output string) {
	c.T.Helper()
	run := c.processes[node]
	select {
	case <-run.Done():
	case <-time.After(polltest.Limit()):
		c.T.Fatalf("%s did not exit:\n%s", run, run.LastLines(30))
	}
	return run.ExitCode(), run.Output()
}

// Endpoints returns the API addresses of nodes, or of all if none is given.
func (c *Cluster) Endpoints(nodes ...int) []string {
	var endpoints []string
	for _, node := range nodes {
		endpoints = append(endpoints, c.Nodes[node].APIAddr)
	}
	if len(nodes) == 0 {
		for _, n := range c.Nodes {
			endpoints = append(endpoints, n.APIAddr)
		}
	}
	return endpoints
}

// Dial returns a client of nodes, or of all if none is given. It is closed with the test.
func (c *Cluster) Dial(nodes ...int) *client.Client {
	c.T.Helper()
	client, err := client.Dial(c.Endpoints(nodes...), c.Options...)
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { _ = client.Close() })
	return client
}

// AwaitServing waits until a linearizable read succeeds.
func (c *Cluster) AwaitServing() {
	c.T.Helper()
	client := c.Dial()
	c.Eventually("the cluster serves", func(ctx context.Context) bool { return serves(ctx, client) })
}

func serves(ctx context.Context, client *client.Client) bool {
	_, err := client.Get(ctx, lease.GetRequest{Key: "probe"})
	return err == nil
}

// Leader waits for a leader that serves, and returns it.
func (c *Cluster) Leader() int {
	c.T.Helper()
	leader := -1 // not found yet
	client := c.Dial()
	defer client.Close() // a test that polls would otherwise reach the limit of connections
	c.Eventually("a leader serves", func(ctx context.Context) bool {
		if !serves(ctx, client) {
			return false
		}
		status, err := client.Status(ctx)
		for node, n := range c.Nodes {
			if err == nil && n.ID == status.Leader {
				leader = node
			}
		}
		return leader >= 0
	})
	return leader
}

// AwaitAgreement waits until all nodes have applied every entry that any of them had applied before
// the call, and have reported a digest at the same log index. Different digests fail the test.
//
// A digest is a hash of a node's replicated state, so equal digests at one index mean that the nodes agree.
func (c *Cluster) AwaitAgreement() {
	c.T.Helper()
	client := c.Dial()
	var target uint64 // the index that all nodes must reach; 0 until a status has a digest from every node
	c.Eventually("all nodes have the same state", func(ctx context.Context) bool {
		status, err := client.Status(ctx)
		if err != nil || len(status.Digests) != len(c.Nodes) {
			return false
		}

		digests := map[string]bool{}
		for _, digest := range status.Digests {
			digests[digest] = true
		}

		if len(digests) > 1 {
			c.T.Fatalf("nodes diverged at index %d: %v", status.DigestIndex, status.Digests)
		}
		var applied []uint64
		for _, m := range status.Members {
			if _, ok := status.Digests[m.ID]; ok {
				applied = append(applied, m.AppliedIndex)
			}
		}

		highest := slices.Max(applied)
		if target == 0 {
			target = highest
		}
		return slices.Min(applied) >= target
	})
}

// Eventually polls until holds returns true. The first call has a timeout of 10 seconds. Each that reaches its timeout
// doubles it, so that a call can succeed on any machine.
func (c *Cluster) Eventually(what string, holds func(ctx context.Context) bool) {
	c.T.Helper()
	timeout := 10 * time.Second
	polltest.Eventually(c.T, polltest.Limit(), what, func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		held := holds(ctx)
		if ctx.Err() != nil {
			timeout *= 2
		}
		return held
	})
}
