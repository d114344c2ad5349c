package client

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// longConn is a connection for long calls: polls and watches. A server serves a limited number
// of calls on a connection at a time, and the others wait. So long calls do not share a
// connection with renewals.
type longConn struct {
	conn  *grpc.ClientConn
	calls int // in progress
}

// longConn returns a connection to addr for one long call. Call release after it.
func (c *conns) longConn(addr string) (conn *grpc.ClientConn, release func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longConnLocked(addr)
}

func (c *conns) longConnLocked(addr string) (conn *grpc.ClientConn, release func(), err error) {
	if c.closed {
		return nil, nil, errClientClosed
	}
	i := slices.IndexFunc(c.long[addr], func(l *longConn) bool { return l.calls < maxLongCalls })
	if i < 0 {
		conn, err := c.connect(addr)
		if err != nil {
			return nil, nil, err
		}
		i = len(c.long[addr])
		c.long[addr] = append(c.long[addr], &longConn{conn: conn})
	}
	l := c.long[addr][i]
	l.calls++
	return l.conn, func() { c.releaseLongConn(addr, l) }, nil
}

// releaseLongConn ends one call of l, and closes l if it was the last one. The first connection
// to an address stays open.
func (c *conns) releaseLongConn(addr string, l *longConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.calls--
	if i := slices.Index(c.long[addr], l); i > 0 && l.calls == 0 {
		c.long[addr] = slices.Delete(c.long[addr], i, i+1)
		_ = l.conn.Close() // it has no calls
	}
}

// pickForPoll is pick for a poll. Call done after the poll.
func (c *conns) pickForPoll() (addr string, conn *grpc.ClientConn, done func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	addr = c.pickLocked()
	conn, done, err = c.longConnLocked(addr)
	return addr, conn, done, err
}

// pollContext waits until conn is connected or has failed, and returns the context of a poll that
// stays in the queue for length. Beyond that, a poll has the share of the caller's time that any try
// has. If connecting uses that up, the context has ended: the poll fails as one that was not sent.
func pollContext(ctx context.Context, conn *grpc.ClientConn, length time.Duration) (context.Context, context.CancelFunc) {
	end := time.Now().Add(tryTimeout(ctx))
	connecting, cancel := context.WithDeadline(ctx, end)
	for state := conn.GetState(); state == connectivity.Idle || state == connectivity.Connecting; state = conn.GetState() {
		conn.Connect()
		if !conn.WaitForStateChange(connecting, state) {
			return connecting, cancel
		}
	}
	cancel()
	return context.WithDeadline(ctx, end.Add(length))
}
