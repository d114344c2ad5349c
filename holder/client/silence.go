package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/connectivity"

	"github.com/leasenode/leasenode/holder/internal/retry"
)

// A firewall or load balancer can drop a connection without notifying either end. gRPC's keepalive takes
// up to 20 s to notice, which is longer than many TTLs. This file finds such connections sooner: they
// receive nothing, while a new connection to the same address works.
//
// A check starts when an attempt fails or a response is overdue. Start reading at [conns.areDead].
//
// A [channel] is one gRPC connection. For each address, a client has a [link], whose channel carries the short calls,
// and some [longConn]s, whose channels carry the watches and the acquires that wait ("polls").

const (
	// silenceThreshold is the least time that connections get to respond to a health check.
	silenceThreshold = 500 * time.Millisecond
	// checkTimeout limits one check of a node's connections.
	checkTimeout = 5 * time.Second
)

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
		c.startCheck(addr, old, func() { delete(c.checking, addr) })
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
	c.startCheck(l.addr, []*channel{l.channel}, func() { l.checking = false })
}

// startCheck tests connections to addr in the background, and stops using them if they are dead. When the test is over,
// it calls doneLocked with c.mu held.
func (c *conns) startCheck(addr string, old []*channel, doneLocked func()) {
	c.background.Go(func() {
		dead := c.areDead(addr, old)
		c.mu.Lock()
		defer c.mu.Unlock()
		doneLocked()
		if dead {
			c.dropDeadLinkLocked(addr, old)
			c.closeDeadLongConnsLocked(addr, old)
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
	patience := c.hedges.delay(ctx, silenceThreshold) // longer if this client's responses are usually slow
	waited := retry.Sleep(ctx, patience)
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

// dropDeadLinkLocked makes later short calls open a new connection. Those in flight are not aborted, because a
// connection that is slowly uploading a large request receives nothing either.
func (c *conns) dropDeadLinkLocked(addr string, dead []*channel) {
	if l := c.currentLinks[addr]; l != nil && slices.Contains(dead, l.channel) {
		l.silent = true // its calls may now try elsewhere too
		delete(c.currentLinks, addr)
		c.closeUnusedLocked(l)
	}
}

// closeDeadLongConnsLocked makes the polls and watches on dead connections fail. They resume on their own.
func (c *conns) closeDeadLongConnsLocked(addr string, dead []*channel) {
	for _, l := range c.longConns[addr] {
		if slices.Contains(dead, l.channel) {
			_ = l.socket.Load().Close() // it may already be closed
		}
	}
}
