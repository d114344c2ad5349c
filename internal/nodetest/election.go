package nodetest

import (
	"math/rand/v2"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/node"
	"github.com/leasenode/leasenode/raftnet"
	"github.com/leasenode/leasenode/raftnet/peer"
)

// electionTimeout lets a leader stay until a test stops it. The nodes of many tests share the
// threads of one process, where on a busy machine an answer can wait for a second. With the default
// timeout, a leader steps down after half of that.
const electionTimeout = 5 * time.Second

// noteTransport keeps the transport of node i for [Cluster.elect], once it is made.
func (c *Cluster) noteTransport(i int, parts *node.Parts) {
	newTransport := parts.NewTransport
	parts.NewTransport = func(port *peer.Port, logger hclog.Logger) raftnet.Transport {
		transport := newTransport(port, logger)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.transports[i] = transport
		return transport
	}
}

// elect has one founder tell another to stand for election, as a leader does that transfers its
// leadership, so that a cluster that has just started need not wait for the timeout.
func (c *Cluster) elect() {
	if c.Founders == 1 {
		return
	}
	i := rand.N(c.Founders)
	c.mu.Lock()
	transport := c.transports[i]
	c.mu.Unlock()
	candidate := c.Peers[(i+1)%c.Founders]
	request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	// If this fails, or the candidate loses, the timeout starts an election.
	_ = transport.TimeoutNow(raft.ServerID(candidate.ID), raft.ServerAddress(candidate.Addr), request, &raft.TimeoutNowResponse{})
}
