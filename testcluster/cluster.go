// Package testcluster runs a real leasenode cluster inside a test process:
//
//	cluster := testcluster.New(t, 1)
//	h, err := holder.New(cluster.Client(), holder.Config{Owner: "a", TTL: 10 * time.Second})
//
// Nodes use free loopback ports, a temporary directory and real time, and need no credentials.
// The package links the whole server, so import it from tests only. In a testing/synctest bubble,
// use the in-memory store of package leasetest instead.
package testcluster

import (
	"context"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

const maxNodes = 9

// Cluster is a running cluster whose nodes are numbered from 0. Its methods report errors by
// failing the test, so call them from the test's goroutine.
type Cluster struct {
	t      testing.TB
	nodes  *nodetest.Cluster
	client *client.Client

	nodeNetworks   []network
	clientNetworks map[*client.Client]*network
}

// New starts a cluster of 1 to 9 nodes, and returns when it serves requests. The cluster stops and
// its data is removed when the test ends. Parallel tests can each have their own.
func New(t testing.TB, nodes int) *Cluster {
	t.Helper()
	if nodes < 1 || nodes > maxNodes {
		t.Fatalf("testcluster: nodes is %d: it must be 1 to %d", nodes, maxNodes)
	}
	c := &Cluster{t: t, nodeNetworks: make([]network, nodes), clientNetworks: map[*client.Client]*network{}}
	c.nodes = nodetest.New(t, nodes, c.connectNode)
	c.nodes.StartNodes()
	c.client = c.Client()
	c.Leader()
	return c
}

// connectNode attaches node i to its network before each start.
func (c *Cluster) connectNode(i int, _ *node.Config, deps *node.Deps) {
	n := &c.nodeNetworks[i]
	listen := deps.Listen
	n.reconnect()
	deps.Dial = n.dial
	deps.Listen = func(addr string) (net.Listener, error) {
		ln, err := listen(addr)
		if err != nil {
			return nil, err
		}
		return listener{ln, n}, nil
	}
}

// Endpoints returns the host:port of each node, for gRPC and HTTP. Restarts do not change them.
func (c *Cluster) Endpoints() []string { return slices.Clone(c.nodes.APIs) }

// Client returns a new client for all nodes, which is closed when the test ends. Its hedge delay
// defaults to 10 s, so that a slow machine does not cause duplicate requests. The cluster supplies
// the dialer, which overrides [client.WithDialer].
func (c *Cluster) Client(options ...client.Option) *client.Client {
	c.t.Helper()
	n := new(network)
	dialed := c.nodes.Client(nil, append(slices.Clip(options), client.WithDialer(n.dial))...)
	c.clientNetworks[dialed] = n
	return dialed
}

// Partition cuts off a client that [Cluster.Client] returned: its connections break, and new ones
// fail until [Cluster.Heal]. Other clients are unaffected. A holder that uses it is fenced within
// its TTL minus its margin, and its keys become free within the TTL.
func (c *Cluster) Partition(cl *client.Client) {
	c.t.Helper()
	c.networkOf(cl).disconnect()
}

// Heal ends the partition of a client, if any. The client reconnects within about a second.
func (c *Cluster) Heal(cl *client.Client) {
	c.t.Helper()
	c.networkOf(cl).reconnect()
}

func (c *Cluster) networkOf(cl *client.Client) *network {
	c.t.Helper()
	n, ok := c.clientNetworks[cl]
	if !ok {
		c.t.Fatal("testcluster: the client was not created by this cluster's Client method")
	}
	return n
}

// Leader waits until the cluster serves requests, and returns the leader's number. It fails the test
// after half of the -timeout of go test, or after a minute if that is longer.
func (c *Cluster) Leader() int {
	c.t.Helper()
	readyTimeout := max(time.Minute, polltest.Limit())
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	var leader int
	polltest.Eventually(c.t, readyTimeout, "the test cluster has a leader", func() bool {
		status, err := c.client.Status(ctx)
		leader = slices.IndexFunc(c.nodes.Peers, func(p node.Peer) bool { return p.ID == status.Leader })
		return err == nil && leader >= 0 && c.nodes.Node(leader) != nil
	})
	if _, err := c.client.List(ctx, lease.ListRequest{PageSize: 1}); err != nil {
		c.t.Fatalf("testcluster: %v", err)
	}
	return leader
}

// Stop gracefully shuts down node i, if it is running. Stop enough nodes to lose quorum to cause an
// outage.
func (c *Cluster) Stop(i int) {
	c.t.Helper()
	c.nodes.Stop(i)
}

// Crash stops node i, if it is running, without warning its peers or clients: connections break,
// requests in flight get no response, and a leader does not transfer leadership. Its files are
// closed normally.
func (c *Cluster) Crash(i int) {
	c.t.Helper()
	c.nodeNetworks[i].disconnect()
	c.nodes.Stop(i)
}

// Restart stops node i if it is running, and starts it with its data. It does not wait for a leader.
func (c *Cluster) Restart(i int) {
	c.t.Helper()
	c.nodes.Stop(i)
	c.nodes.Start(i)
}
