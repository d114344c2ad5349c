package client

import (
	"time"

	"github.com/leasenode/leasenode/internal/rpc/callstream"
)

// redialInterval is the average time between a client's redials; see redialAfterLocked.
const redialInterval = 500 * time.Millisecond

// link is a connection for short calls, as opposed to the long ones that wait for a key or watch. The mutex of conns
// guards the mutable fields.
//
// Each address has one current link. Behind a load balancer or a DNS name, that link may be stuck with a failed node,
// while a new connection would reach a healthy one. So the client replaces links that do not work:
//
//  1. An attempt on the link fails or is overdue. The link is now "suspected".
//  2. If it stays suspected for a while, a call "redials": it makes an attempt on a new link to the same address.
//  3. If the new link works, it becomes the current one. Otherwise it is closed when that attempt ends.
type link struct {
	addr    string
	channel *channel         // the gRPC connection
	conn    *callstream.Conn // sends calls over channel

	attempts        int       // in progress
	suspected       bool      // an attempt has failed or was overdue, and none has reached the leader since
	redialWaitBegan time.Time // when it became suspected, or was last redialed
	// silent means that the link seems dead, not just slow. Either it left a call unanswered that another link then
	// served, or it failed a health check in silence.go.
	silent bool
}

func (l *link) markHealthy() {
	l.suspected = false
	l.silent = false
}

// linkLocked returns the current link to addr, and creates it if there is none.
func (c *conns) linkLocked(addr string) (*link, error) {
	if c.closed {
		return nil, errClientClosed
	}
	if l, ok := c.currentLinks[addr]; ok {
		return l, nil
	}
	l, err := c.newLinkLocked(addr)
	if err == nil {
		c.currentLinks[addr] = l
	}
	return l, err
}

func (c *conns) newLinkLocked(addr string) (*link, error) {
	conn, err := c.dialer.connect(addr)
	if err != nil {
		return nil, err
	}
	l := &link{addr: addr, channel: conn, conn: callstream.Over(conn.ClientConn)}
	c.links[l] = struct{}{}
	return l, nil
}

// release ends one attempt on l.
func (c *conns) release(l *link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.attempts--
	c.closeUnusedLocked(l)
}

// closeUnusedLocked closes l if it is neither current nor in use.
func (c *conns) closeUnusedLocked(l *link) {
	if l.attempts == 0 && !c.closed && c.currentLinks[l.addr] != l {
		delete(c.links, l)
		c.background.Go(func() { _ = l.conn.Close() }) // it can block on a dead peer
	}
}

// markSuspected records that an attempt on l has failed or is overdue.
func (c *conns) markSuspected(l *link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkNodesLocked() // looks for dead connections in the background
	if !l.suspected {
		l.suspected = true
		l.redialWaitBegan = time.Now()
	}
}

// redialAfterLocked returns the minimum time between redials of one address. It grows with the number of
// addresses, to 1.5 s for three, so that the total rate stays the same.
func (c *conns) redialAfterLocked() time.Duration {
	return redialInterval * time.Duration(len(c.addressesLocked()))
}

// redialLocked returns a new link to the address of l, and delays the next redial.
func (c *conns) redialLocked(l *link) (*link, error) {
	l.redialWaitBegan = time.Now()
	return c.newLinkLocked(l.addr)
}

// replaceSuspectedLocked makes working the current link to its address, if the current one is suspected.
func (c *conns) replaceSuspectedLocked(working *link) {
	old := c.currentLinks[working.addr]
	if old != nil && old != working && old.suspected {
		c.currentLinks[working.addr] = working
		c.closeUnusedLocked(old)
	}
}
