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

// senderConn is a connection that sends raft's requests, one at a time. A request may take any time, as long as
// the receiver keeps sending keepalive bytes. It is not safe for concurrent use.
//
// A request has three stages:
//
//  1. The first Write schedules skipKeepalives in the background, to notice a silent receiver even if a write blocks.
//  2. Further Writes send the rest. Each keepalive that arrives extends the read deadline.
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
	// request is the task that runs skipKeepalives for the current request. It is nil between requests.
	request *lazyTask
}

// Write sends a part of a request.
func (c *senderConn) Write(b []byte) (int, error) {
	if c.request == nil {
		term := c.currentTerm()
		_ = c.SetReadDeadline(time.Now().Add(c.timeout))
		c.request = startLazily(keepaliveInterval(c.timeout), func() error { return c.skipKeepalives(term) })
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

// endRequest waits until the response to the current request begins, or the request has failed.
func (c *senderConn) endRequest() error {
	request := c.request
	if request == nil {
		return nil
	}
	c.request = nil
	return request.wait()
}

// skipKeepalives reads up to the response to a request that was sent in requestTerm. If it fails, it closes the
// connection, which interrupts Write.
func (c *senderConn) skipKeepalives(requestTerm uint64) error {
	defer c.reportAge(0)
	began := time.Now()
	for {
		c.reportAge(time.Since(began))
		b, err := c.reader.ReadByte()
		if err == nil && b != keepalive { // the first byte of the response
			return c.reader.UnreadByte()
		}
		if err == nil && (requestTerm == termStopping || requestTerm != c.currentTerm()) {
			err = errRequestCanceled
		}
		if err != nil {
			_ = c.Conn.Close()
			return err
		}
		_ = c.SetReadDeadline(time.Now().Add(c.timeout))
	}
}
