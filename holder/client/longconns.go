package client

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/connectivity"
)

// maxLongCalls limits the polls and watches per connection. A node accepts 1,000.
const maxLongCalls = 400

// longConn is a connection for long calls: polls and watches. A server serves a limited number
// of calls on a connection at a time, and the others wait. So long calls do not share a
// connection with renewals.
//
// conns.longConns has a list of them for each address, which grows when all are full. The mutex of conns guards the
// lists and the mutable fields.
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

// releaseLongConn ends one call on l, and closes l if it is now unused. As an exception, the first connection
// in the list that is not retired stays open for later calls.
func (c *conns) releaseLongConn(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.calls--
	all := c.longConns[l.addr]
	kept := slices.IndexFunc(all, func(l *longConn) bool { return !l.retired })
	// Once the client is closed, the list is empty and both indexes are -1, so nothing happens.
	if i := slices.Index(all, l); i != kept && l.calls == 0 {
		c.longConns[l.addr] = slices.Delete(all, i, i+1)
		c.background.Go(func() { _ = l.Close() }) // it can block on a dead peer
	}
}

// retire is called after a call on l was not served. It makes later calls use a new connection, which behind a
// load balancer may reach another node. A recently created l stays in use, so that an outage does not cause a
// new connection for every failure.
func (c *conns) retire(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkNodesLocked() // other connections may be dead too
	l.retired = time.Since(l.created) >= c.redialAfterLocked()
}

// reinstate undoes retire for a connection that was only slow.
func (c *conns) reinstate(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.retired = false
}

// connectsSoon waits for at most a hedge delay, and returns false if l is then still connecting. It also
// returns true if connecting has failed, because a call on l then fails immediately with the reason.
func (c *conns) connectsSoon(ctx context.Context, l *longConn) bool {
	ctx, cancel := context.WithTimeout(ctx, c.hedges.delay(ctx, slowHedgeDelay))
	defer cancel()
	return l.awaitConnected(ctx)
}

// awaitConnected waits until l is connected or has failed. It returns false if ctx ends first.
func (l *longConn) awaitConnected(ctx context.Context) bool {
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
