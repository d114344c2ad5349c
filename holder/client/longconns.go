package client

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/connectivity"
)

// maxLongCalls limits the polls and watches per connection. A node accepts 1,000.
const maxLongCalls = 400

// longConn is a connection for long calls: watches, and "polls", which are acquires that wait in a key's queue. A node
// serves a limited number of calls on a connection at a time. Long calls could use them up and block renewals, so they
// get connections of their own.
//
// A longConn is opened when no other to its address can take a call. It is closed when its last call ends, except that
// one "spare" per address stays open. If it seems dead, it is "retired", and takes no new calls.
//
// The mutex of conns guards conns.longConns and the mutable fields.
type longConn struct {
	*channel // the gRPC connection
	addr     string
	created  time.Time
	calls    int  // in progress
	retired  bool // it takes no new calls
	checking bool // checkLongConn is testing whether it is dead
}

// longConn returns a connection to addr for one long call. Call releaseLongConn after it.
func (c *conns) longConn(addr string) (*longConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longConnLocked(addr)
}

// pickForPoll returns a connection for one poll: to the leader if it is known, and otherwise to the next
// endpoint.
func (c *conns) pickForPoll() (*longConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longConnLocked(c.pickLocked())
}

// longConnLocked counts a call on the first connection to addr that can take it, and adds a connection if none
// can.
func (c *conns) longConnLocked(addr string) (*longConn, error) {
	if c.closed {
		return nil, errClientClosed
	}
	i := slices.IndexFunc(c.longConns[addr], func(l *longConn) bool { return !l.retired && l.calls < maxLongCalls })
	if i < 0 {
		conn, err := c.dialer.connect(addr)
		if err != nil {
			return nil, err
		}
		i = len(c.longConns[addr])
		c.longConns[addr] = append(c.longConns[addr], &longConn{channel: conn, addr: addr, created: time.Now()})
	}
	l := c.longConns[addr][i]
	l.calls++
	return l, nil
}

// releaseLongConn ends one call on l. It closes l if l is now idle, and is not the spare.
func (c *conns) releaseLongConn(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.calls--
	if c.closed || l.calls > 0 || c.isSpareLocked(l) {
		return
	}
	c.longConns[l.addr] = slices.DeleteFunc(c.longConns[l.addr], func(other *longConn) bool { return other == l })
	c.background.Go(func() { _ = l.Close() }) // it can block on a dead peer
}

// isSpareLocked reports whether l stays open for later calls. For each address, that is the first connection that is
// not retired.
func (c *conns) isSpareLocked(l *longConn) bool {
	for _, other := range c.longConns[l.addr] {
		if !other.retired {
			return other == l
		}
	}
	return false
}

// retireIfOld is called after a call on l got no definite response. It makes later calls use a new connection, which
// behind a load balancer may reach another node.
//
// A young connection stays in use, so that an outage does not cause a new connection for every failure. With three
// addresses, a connection is young for 1.5 s.
func (c *conns) retireIfOld(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkNodesLocked() // other connections may be dead too
	isOld := time.Since(l.created) >= c.redialAfterLocked()
	l.retired = isOld
}

// reinstate undoes retireIfOld for a connection that was only slow.
func (c *conns) reinstate(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.retired = false
}

// reinstateOnceConnected waits for a slow dial, and reinstates l if it succeeds.
func (c *conns) reinstateOnceConnected(ctx context.Context, l *longConn) {
	ended := l.awaitDial(ctx)
	if ended && l.GetState() == connectivity.Ready {
		c.reinstate(l)
	}
}

// awaitDialBriefly is awaitDial, for only as long as a node normally takes to respond.
func (c *conns) awaitDialBriefly(ctx context.Context, l *longConn) (ended bool) {
	ctx, cancel := context.WithTimeout(ctx, c.hedges.delay(ctx, slowHedgeDelay))
	defer cancel()
	return l.awaitDial(ctx)
}

// awaitDial waits until the dial of l has ended, and returns false if ctx ends first. After a failed dial, a call on
// l fails immediately with the reason.
func (l *longConn) awaitDial(ctx context.Context) (ended bool) {
	for {
		state := l.GetState()
		if state != connectivity.Idle && state != connectivity.Connecting {
			return true
		}
		l.Connect()
		changed := l.WaitForStateChange(ctx, state)
		if !changed {
			return false
		}
	}
}
