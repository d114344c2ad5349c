package peer

import (
	"bufio"
	"errors"
	"net"
	"time"
)

// termStopping takes the place of the term once this node is stopping.
const termStopping = 0

var errRequestCanceled = errors.New("request canceled: its term has ended, or this node is stopping")

// senderConn is a connection that sends raft's requests, one at a time. It is not safe for concurrent use.
//
// A fixed timeout would not suit both a heartbeat and a large snapshot. So while the receiver works on a request, it
// sends a keepalive byte now and then, and finally the response. The sender waits for as long as keepalives arrive:
//
//  1. The first Write of a request schedules skipKeepalives in the background. That reads the keepalives, and so
//     notices a silent receiver even while a Write is blocked.
//  2. Further Writes send the rest of the request.
//  3. The first Read waits until skipKeepalives has reached the response, and then reads it.
type senderConn struct {
	net.Conn
	reader  *bufio.Reader
	timeout time.Duration
	// currentTerm returns this node's raft term, or termStopping.
	currentTerm func() uint64
	// reportAge tells the [Port] how long the request has run. The port tolerates longer silences on a connection
	// whose request is older.
	reportAge func(time.Duration)
	// skipping runs skipKeepalives for the current request. It is nil between requests.
	skipping *lazyTask
}

// Write sends a part of a request.
func (c *senderConn) Write(b []byte) (int, error) {
	if c.skipping == nil {
		c.beginRequest()
	}
	n, err := c.Conn.Write(b)
	if err != nil {
		_ = c.Conn.Close()
		// If skipKeepalives has interrupted the write, its error says why.
		if cause := c.endRequest(); cause != nil && !errors.Is(cause, net.ErrClosed) {
			err = cause
		}
	}
	return n, err
}

// Read reads the response, without the keepalives before it.
func (c *senderConn) Read(b []byte) (int, error) {
	if err := c.endRequest(); err != nil {
		return 0, err
	}
	return c.reader.Read(b)
}

func (c *senderConn) Close() error {
	err := c.Conn.Close()
	_ = c.endRequest()
	return err
}

// beginRequest schedules skipKeepalives. Its goroutine starts only when the first keepalive is due. For a quicker
// request, it runs in endRequest instead.
func (c *senderConn) beginRequest() {
	term := c.currentTerm()
	_ = c.SetReadDeadline(time.Now().Add(c.timeout))
	c.skipping = startLazily(keepaliveInterval(c.timeout), func() error { return c.skipKeepalives(term) })
}

// endRequest waits until the response to the current request begins, or the request has failed.
func (c *senderConn) endRequest() error {
	skipping := c.skipping
	if skipping == nil {
		return nil
	}
	c.skipping = nil
	return skipping.wait()
}

// isCanceled reports whether a request of requestTerm is no longer wanted.
func (c *senderConn) isCanceled(requestTerm uint64) bool {
	return requestTerm == termStopping || requestTerm != c.currentTerm()
}

// skipKeepalives discards keepalives until the response begins. It fails if none arrives for c.timeout, or if the term
// in which the request was sent has ended. It then closes the connection, which interrupts Write.
func (c *senderConn) skipKeepalives(requestTerm uint64) error {
	defer c.reportAge(0)
	began := time.Now()
	for {
		c.reportAge(time.Since(began))
		b, err := c.reader.ReadByte()
		if err == nil && b != keepalive { // the first byte of the response
			return c.reader.UnreadByte()
		}
		if err == nil && c.isCanceled(requestTerm) {
			err = errRequestCanceled
		}
		if err != nil {
			_ = c.Conn.Close()
			return err
		}
		_ = c.SetReadDeadline(time.Now().Add(c.timeout))
	}
}
