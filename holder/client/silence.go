package client

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"

	"github.com/leasenode/leasenode/holder/internal/retry"
)

// A firewall or load balancer can drop a connection without notifying either end. gRPC's keepalive takes
// up to 20 s to notice, which is longer than many TTLs. This file finds such connections sooner: they
// receive nothing, while a new connection to the same address works.
//
// A check starts when an attempt fails or a response is overdue. It covers both kinds of connection that a
// client has to an address: the one for short calls, in c.currentLinks, and those for polls and watches, in
// c.longConns.

const (
	// silenceThreshold is the least time that connections get to respond to a health check.
	silenceThreshold = 500 * time.Millisecond
	// checkTimeout limits one check of a node's connections.
	checkTimeout = 5 * time.Second
)

// channel is a gRPC connection and its latest socket.
type channel struct {
	*grpc.ClientConn
	socket atomic.Pointer[socket]
}

func (ch *channel) bytesReceived() int64 { return ch.socket.Load().received.Load() }

// socket counts the bytes that arrive. Counting responses would mistake a large, slow one for silence.
type socket struct {
	net.Conn
	received atomic.Int64
}

func (s *socket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	s.received.Add(int64(n))
	return n, err
}

// socketRecorder wraps each new network connection of a channel in a [socket], by intercepting the handshake. A
// custom dialer could do that too, but would disable gRPC's support for HTTP proxies.
type socketRecorder struct {
	credentials.TransportCredentials
	channel *channel
}

func (r socketRecorder) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	s := &socket{Conn: raw}
	r.channel.socket.Store(s)
	return r.TransportCredentials.ClientHandshake(ctx, authority, s)
}

// checkNodesLocked checks the established connections to each node in the background. A firewall
// that has dropped one connection has usually dropped all.
func (c *conns) checkNodesLocked() {
	established := map[string][]*channel{}
	add := func(addr string, ch *channel) {
		if !c.checking[addr] && ch.GetState() == connectivity.Ready {
			established[addr] = append(established[addr], ch)
		}
	}
	for addr, l := range c.currentLinks {
		add(addr, l.channel)
	}

	for addr, long := range c.longConns {
		for _, l := range long {
			add(addr, l.channel)
		}
	}

	for addr, old := range established {
		c.checking[addr] = true
		c.background.Go(func() {
			dead := c.areDead(addr, old)
			c.mu.Lock()
			defer c.mu.Unlock()
			delete(c.checking, addr)
			if dead {
				c.replaceLocked(addr, old)
			}
		})
	}
}

// checkLongConn checks an established connection in the background. A firewall or load balancer can
// drop it while others to the same address work.
func (c *conns) checkLongConn(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || l.checking || l.GetState() != connectivity.Ready {
		return
	}

	l.checking = true
	c.background.Go(func() {
		old := []*channel{l.channel}
		dead := c.areDead(l.addr, old)
		c.mu.Lock()
		defer c.mu.Unlock()
		l.checking = false
		if dead {
			c.replaceLocked(l.addr, old)
		}
	})
}

// areDead reports whether the old connections all stay silent while a new connection to addr responds.
func (c *conns) areDead(addr string, old []*channel) bool {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(c.lifetime, checkTimeout)
	defer cancel()

	// Send a health check on each old connection. Any byte that arrives shows that they are alive.
	before := map[*channel]int64{}
	for _, ch := range old {
		before[ch] = ch.bytesReceived()
		probes.Go(func() { probe(ctx, ch) })
	}

	hasResponded := func(ch *channel) bool { return ch.bytesReceived() != before[ch] }
	waited := retry.Sleep(ctx, c.hedges.delay(ctx, silenceThreshold))
	if !waited || slices.ContainsFunc(old, hasResponded) {
		return false
	}

	// They are silent. If a new connection fails too, the node is down, and replacing them would not help.
	trial, err := c.dialer.connect(addr)
	if err != nil {
		return false
	}
	defer func() { _ = trial.Close() }()

	probe(ctx, trial)
	if trial.GetState() != connectivity.Ready {
		return false
	}

	// The node may have been paused, and have resumed just now. Give the old connections a last chance.
	waited = retry.Sleep(ctx, silenceThreshold/2)
	return waited && !slices.ContainsFunc(old, hasResponded)
}

// replaceLocked stops using the dead connections to addr, so that later calls open new ones.
func (c *conns) replaceLocked(addr string, dead []*channel) {
	// Short calls in flight are not aborted, because a connection that is slowly uploading a large request receives
	// nothing either. Instead, l.silent lets those calls send a duplicate request (a hedge), even if the client has
	// used up its allowance of duplicates.
	if l := c.currentLinks[addr]; l != nil && slices.Contains(dead, l.channel) {
		l.silent = true
		delete(c.currentLinks, addr)
		c.closeUnusedLocked(l)
	}
	// Closing the socket makes polls and watches fail, and they then resume on their own.
	for _, l := range c.longConns[addr] {
		if slices.Contains(dead, l.channel) {
			_ = l.socket.Load().Close() // it may already be closed
		}
	}
}
