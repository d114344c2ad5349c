package raftnet_test

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
)

// To detect a failed leader, the nodes ping each other over connections that are separate from raft's transport. This
// file provides those connections in memory, and the faults that tests inject into them. A "link" of the test network
// (bubble_test.go) is one direction between two nodes, and carries both pings and raft's messages.

// pingPort is one node's listener and dialer for pings. It implements [failover.Peers].
type pingPort struct {
	net       *network
	id        raft.ServerID
	accepted  chan net.Conn
	closed    chan struct{}
	closing   sync.Once
	receiving atomic.Bool  // a test sets it to pretend that a large raft request is arriving
	delay     atomic.Int64 // of each response to a ping
}

func (n *network) listen(id raft.ServerID) *pingPort {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ports[id] = &pingPort{net: n, id: id, accepted: make(chan net.Conn), closed: make(chan struct{})}
	return n.ports[id]
}

func (p *pingPort) Accept() (net.Conn, error) {
	select {
	case conn := <-p.accepted:
		return conn, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pingPort) Close() error {
	p.closing.Do(func() { close(p.closed) })
	return nil
}

func (p *pingPort) Receiving(time.Duration) bool { return p.receiving.Load() }

func (p *pingPort) Addr() net.Addr { return nil }

func (p *pingPort) Dial(_ context.Context, id string) (net.Conn, error) {
	l := link{p.id, raft.ServerID(id)}
	client, server := net.Pipe()
	p.net.mu.Lock()
	target, rejected := p.net.ports[l.to], p.net.rejected[l]
	p.net.conns[l] = client
	p.net.mu.Unlock()
	if target == nil || rejected {
		return nil, syscall.ECONNREFUSED
	}
	select {
	case target.accepted <- &pingConn{Conn: server, port: target, caller: p.id}:
		return client, nil
	case <-target.closed:
		return nil, syscall.ECONNREFUSED
	}
}

// pingConn is the accepting side of a connection, and applies the faults of both directions. Like TCP, it loses nothing
// while a link is cut, but delivers the data when the link is restored.
type pingConn struct {
	net.Conn
	port   *pingPort
	caller raft.ServerID
}

func (c *pingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err == nil {
		c.awaitLink(link{c.caller, c.port.id})
	}
	return n, err
}

func (c *pingConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(c.port.delay.Load()))
	c.awaitLink(link{c.port.id, c.caller})
	return c.Conn.Write(b)
}

// awaitLink waits until l delivers messages, or the port is closed.
func (c *pingConn) awaitLink(l link) {
	for !c.port.net.pass(l) {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-c.port.closed:
			return
		}
	}
}

// reset closes the ping connection that the node from has dialed to the node to.
func (n *network) reset(from, to raft.ServerID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	_ = n.conns[link{from, to}].Close()
}

// reject closes a connection as reset does, and also refuses attempts to dial it again.
func (n *network) reject(from, to raft.ServerID) {
	n.mu.Lock()
	n.rejected[link{from, to}] = true
	n.mu.Unlock()
	n.reset(from, to)
}

// kill simulates the exit of m's process: its connections close, and its port refuses new ones.
func (c *cluster) kill(m *member) {
	c.isolate(m)
	for _, o := range c.others(m) {
		c.net.reject(o.id, m.id)
	}
}

// sever cuts the link from one node to another.
func (c *cluster) sever(from, to *member) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	c.net.cut[link{from.id, to.id}] = true
}

// setRoundTrip delays all links of the given members.
func (c *cluster) setRoundTrip(d time.Duration, members ...*member) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	for _, m := range members {
		for _, o := range c.others(m) {
			c.net.delay[link{m.id, o.id}] = d / 2
			c.net.delay[link{o.id, m.id}] = d / 2
		}
	}
}
