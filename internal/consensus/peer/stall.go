package peer

import (
	"bufio"
	"errors"
	"net"
	"sync/atomic"
	"time"
)

// This file replaces raft's fixed deadlines, which a large request on a slow link could never meet (RW30 in
// docs/internals/raft-workarounds.md). A request may take any time, and fails only if it stalls.
//
// The sender cannot observe progress, because its kernel buffers megabytes. So the receiver reports it, with
// single bytes called keepalives (k):
//
//	sender    |---- request ----|
//	receiver       k    k    k    k    k    |-- response --|
//	            data arrives    | raft works |
//
// The receiver sends none while it waits in vain for the rest of a request. Either side closes the connection
// when it has waited a whole timeout for a byte.
//
// Raft does not tell a connection where a request begins and ends, but the direction of the data does. For the
// sender, the first Write begins a request, and the next Read ends it. For the receiver it is the reverse.

const (
	// keepalive is the value of a keepalive byte. No response starts with it, because raft's responses begin
	// with a MessagePack string.
	keepalive            = 0
	keepalivesPerTimeout = 5
)

func keepaliveInterval(timeout time.Duration) time.Duration {
	return min(ackDelay, timeout/keepalivesPerTimeout)
}

var errRequestCanceled = errors.New("request canceled: its term has ended, or this node is stopping")

// senderConn is a connection that sends raft's requests, one at a time. It is not safe for
// concurrent use.
type senderConn struct {
	net.Conn
	reader  *bufio.Reader
	timeout time.Duration
	// currentTerm returns this node's raft term, or 0 once the node is stopping.
	currentTerm func() uint64
	// Independently of timeout, the [Port] can replace a connection that has been silent for [silenceTimeout]; see
	// silence.go. allowSilence(d) extends that limit by d.
	allowSilence func(time.Duration)
	// awaitResponse returns when the response begins or the request has failed. It is nil between requests.
	awaitResponse func() error
}

// Write sends a part of a request.
//
// A large write can block, and someone has to watch the keepalives meanwhile. So one keepalive interval after the first
// part, skipKeepalives() starts in the background. If Read is called before then, Read runs it instead.
func (c *senderConn) Write(b []byte) (int, error) {
	if c.awaitResponse == nil {
		term := c.currentTerm()
		_ = c.SetReadDeadline(time.Now().Add(c.timeout))
		c.awaitResponse = runWithin(keepaliveInterval(c.timeout), func() error { return c.skipKeepalives(term) })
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
	await := c.awaitResponse
	c.awaitResponse = nil
	if await == nil {
		return nil
	}
	return await()
}

// skipKeepalives reads up to the response to a request that was sent in requestTerm. If it fails, it closes the
// connection, which interrupts Write.
func (c *senderConn) skipKeepalives(requestTerm uint64) error {
	defer c.allowSilence(0)
	began := time.Now()
	for {
		// The longer a request has run, the more silence it is allowed. Otherwise, a snapshot on a lossy link
		// would start over at every TCP retransmission timeout.
		c.allowSilence(time.Since(began) / 2)
		b, err := c.reader.ReadByte()
		if err == nil && b != keepalive { // the first byte of the response
			return c.reader.UnreadByte()
		}
		if err == nil && (requestTerm == 0 || requestTerm != c.currentTerm()) {
			err = errRequestCanceled
		}
		if err != nil {
			_ = c.Conn.Close()
			return err
		}
		_ = c.SetReadDeadline(time.Now().Add(c.timeout))
	}
}

// receiverConn is a connection that receives raft's requests, one at a time. Between requests it may
// be idle indefinitely, in the sender's pool.
type receiverConn struct {
	net.Conn
	timeout time.Duration
	// stopKeepalives is nil between requests. It is atomic because Close can run while a snapshot is being
	// read.
	stopKeepalives atomic.Pointer[func()]
	// c.reading is set during a Read. c.progressed is set if a Read has returned since the last keepalive.
	reading, progressed atomic.Bool
	// longTransferAt points to the port's record of when a long transfer last made progress, from which the failure
	// detector tells a busy link from a broken one. A request counts as long after silenceTimeout.
	longTransferAt *atomic.Pointer[time.Time]
	began          time.Time // of the current request
}

// Read receives a part of a request. The first part starts the keepalives, and each further one must arrive
// within the timeout.
func (c *receiverConn) Read(b []byte) (int, error) {
	var deadline time.Time // none between requests
	idle := c.stopKeepalives.Load() == nil
	if !idle {
		deadline = time.Now().Add(c.timeout)
	}

	_ = c.SetReadDeadline(deadline)
	c.reading.Store(true)
	n, err := c.Conn.Read(b)
	c.progressed.Store(true)
	c.reading.Store(false)

	switch {
	case err != nil:
		_ = c.Conn.Close() // the rest of the request must not be parsed as the next one
	case idle:
		c.beginRequest()
	case time.Since(c.began) > silenceTimeout:
		c.longTransferAt.Store(new(time.Now()))
	}
	return n, err
}

// Write sends the response. It stops the keepalives first, so that none ends up inside it.
func (c *receiverConn) Write(b []byte) (int, error) {
	c.endRequest()
	return c.Conn.Write(b)
}

func (c *receiverConn) Close() error {
	defer c.endRequest()
	return c.Conn.Close()
}

// beginRequest sends keepalives until endRequest is called.
func (c *receiverConn) beginRequest() {
	c.began = time.Now()
	stop := make(chan struct{})
	await := runWithin(keepaliveInterval(c.timeout), func() error { return c.sendKeepalives(stop) })
	stopAndWait := func() {
		close(stop)
		_ = await()
	}
	c.stopKeepalives.Store(&stopAndWait)
}

func (c *receiverConn) endRequest() {
	if stop := c.stopKeepalives.Swap(nil); stop != nil {
		(*stop)()
	}
}

// sendKeepalives sends one keepalive in each interval in which the request is alive, until stop is closed.
func (c *receiverConn) sendKeepalives(stop <-chan struct{}) error {
	for {
		select {
		case <-stop:
			return nil
		default:
		}

		// The request is alive if more of it has arrived, or if raft is working on it instead of reading.
		progressed := c.progressed.Swap(false)
		if progressed || !c.reading.Load() {
			if _, err := c.Conn.Write([]byte{keepalive}); err != nil {
				return err
			}
		}

		select {
		case <-stop:
		case <-time.After(keepaliveInterval(c.timeout)):
		}
	}
}

// runWithin runs f once: in a goroutine after the delay, or inside await() if that is called sooner. A fast request
// therefore needs no goroutine. await returns the result of f, and must be called exactly once.
func runWithin(delay time.Duration, f func() error) (await func() error) {
	result := make(chan error, 1)
	timer := time.AfterFunc(delay, func() { result <- f() })
	return func() error {
		if stopped := timer.Stop(); stopped {
			return f()
		}
		return <-result
	}
}
