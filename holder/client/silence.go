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

const (
	// silenceThreshold is how long the connections to a node may ignore a health check before a new
	// one is tried. They get half as long again after that one responds, in case the node was paused.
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

// socketRecorder sets the socket of a channel. A dialer could too, but would disable proxy support.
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
	for addr, l := range c.open {
		add(addr, l.channel)
	}

	for addr, long := range c.long {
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

// areDead reports whether all of old stay silent while a new connection to addr responds.
func (c *conns) areDead(addr string, old []*channel) bool {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(c.lifetime, checkTimeout)
	defer cancel()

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

	trial, err := c.connect(addr)
	if err != nil {
		return false
	}
	defer func() { _ = trial.Close() }()

	probe(ctx, trial)
	if trial.GetState() != connectivity.Ready {
		return false
	}

	waited = retry.Sleep(ctx, silenceThreshold/2)
	return waited && !slices.ContainsFunc(old, hasResponded)
}

// replaceLocked makes all calls leave the dead connections to addr. Polls and watches fail and
// resume. Other attempts stay open and are hedged, because a slow upload is silent too.
func (c *conns) replaceLocked(addr string, dead []*channel) {
	if l := c.open[addr]; l != nil && slices.Contains(dead, l.channel) {
		l.silent = true
		delete(c.open, addr)
		c.closeUnusedLocked(l)
	}
	for _, l := range c.long[addr] {
		if slices.Contains(dead, l.channel) {
			_ = l.socket.Load().Close() // it may already be closed
		}
	}
}
