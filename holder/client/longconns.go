package client

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/connectivity"
)

// longConn is a connection for long calls: polls and watches. A server serves a limited number
// of calls on a connection at a time, and the others wait. So long calls do not share a
// connection with renewals.
type longConn struct {
	*channel
	addr     string
	created  time.Time
	calls    int  // in progress
	retired  bool // it takes no new calls
	checking bool // see checkLongConn
}

// longConn returns a connection to addr for one long call. Call releaseLongConn after it.
func (c *conns) longConn(addr string) (*longConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longConnLocked(addr)
}

// pickForPoll is longConn for the leader, if it is known.
func (c *conns) pickForPoll() (*longConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longConnLocked(c.pickLocked())
}

func (c *conns) longConnLocked(addr string) (*longConn, error) {
	if c.closed {
		return nil, errClientClosed
	}
	i := slices.IndexFunc(c.long[addr], func(l *longConn) bool { return !l.retired && l.calls < maxLongCalls })
	if i < 0 {
		conn, err := c.connect(addr)
		if err != nil {
			return nil, err
		}
		i = len(c.long[addr])
		c.long[addr] = append(c.long[addr], &longConn{channel: conn, addr: addr, created: time.Now()})
	}
	l := c.long[addr][i]
	l.calls++
	return l, nil
}

// releaseLongConn ends one call of l, and closes l if it was the last one. The first connection
// to an address that is not retired stays open.
func (c *conns) releaseLongConn(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.calls--
	all := c.long[l.addr]
	kept := slices.IndexFunc(all, func(l *longConn) bool { return !l.retired })
	if i := slices.Index(all, l); i != kept && l.calls == 0 {
		c.long[l.addr] = slices.Delete(all, i, i+1)
		c.background.Go(func() { _ = l.Close() }) // it can block on a dead peer
	}
}

// retire makes later calls use a new connection, which may reach another node, unless l is new
// itself. The caller has a call on l that was not served.
func (c *conns) retire(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkNodesLocked()
	l.retired = time.Since(l.created) >= c.redialAfterLocked()
}

// reinstate undoes retire for a connection that was only slow.
func (c *conns) reinstate(l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.retired = false
}

// connectsSoon is awaitConnected for at most a hedge delay.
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
