package api

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/internal/base/connlimit"
)

const (
	// anonymousRate and anonymousBurst limit the reads and writes per second. A health check takes up
	// to 10, and loading the web UI about 100.
	anonymousRate  = 50
	anonymousBurst = 200
	// A large read or write counts once more for every anonymousUnit bytes.
	anonymousUnit = 16 << 10

	// maxAnonymousStreams and maxAnonymousBytes limit the backlog of a connection.
	maxAnonymousStreams = 8
	maxAnonymousBytes   = 64 << 10

	// frameHeaderBytes is the size of the header of an HTTP/2 frame.
	frameHeaderBytes = 9
)

var errAnonymousBacklog = errors.New("too many unfinished requests on an unauthenticated connection")

// anonymousConn limits what a connection can cost the node until one of its requests is
// authenticated. It limits the rate of reads and writes, and stops reading while the backlog is too
// large. The backlog is the requests that have no complete response yet. It delays instead of
// rejecting, because the credentials of the first request may still be under verification.
//
// It sits between TLS and the gRPC or HTTP server, because those servers also spend memory and time
// on input that reaches no handler. To know the backlog there, it follows the HTTP/2 frames in both
// directions.
type anonymousConn struct {
	net.Conn
	shared   *connlimit.Conn // the limits of its address and port
	admitted atomic.Bool
	pace     *rate.Limiter
	limited  context.Context    // ends on admit or Close
	lift     context.CancelFunc // ends limited
	written  chan struct{}      // signals the end of a write

	mu      sync.Mutex
	writing bool
	preface string // the part of the HTTP/2 preface that has not been read
	serial  bool   // it is not HTTP/2, so it has one request at a time
	in, out frameScanner
	streams map[uint32]int // the request bytes of each open stream
}

func newAnonymousConn(conn net.Conn, shared *connlimit.Conn) *anonymousConn {
	c := &anonymousConn{
		Conn:    conn,
		shared:  shared,
		pace:    rate.NewLimiter(anonymousRate, anonymousBurst),
		written: make(chan struct{}, 1),
		preface: http2.ClientPreface,
		streams: map[uint32]int{},
	}
	c.limited, c.lift = context.WithCancel(context.Background())
	return c
}

// admit lifts the limits. c may be nil.
func (c *anonymousConn) admit() {
	if c != nil && !c.admitted.Load() {
		c.admitted.Store(true)
		c.lift()
		c.shared.Trust()
	}
}

// Close implements [net.Conn].
func (c *anonymousConn) Close() error {
	defer c.lift()
	return c.Conn.Close()
}

// Read implements [net.Conn].
func (c *anonymousConn) Read(b []byte) (int, error) {
	if c.admitted.Load() {
		return c.Conn.Read(b)
	}
	var size int
	for {
		var allowed bool
		size, allowed = c.readable(len(b))
		if allowed {
			break
		}
		// Only a response can shrink the backlog, so wait for the next write.
		select {
		case <-c.written:
		case <-c.limited.Done():
			return c.Conn.Read(b)
		case <-time.After(defaultTimeout):
			return 0, errAnonymousBacklog
		}
	}

	n, err := c.Conn.Read(b[:size])
	if n > 0 {
		c.noteRead(b[:n])
		if err := c.charge(n); err != nil {
			return 0, err
		}
	}
	return n, err
}

// readable returns how many of size bytes the next read may take, and whether the backlog allows a
// read now. A read stops at the end of a frame's header or payload, so that the backlog is checked
// again before each frame.
func (c *anonymousConn) readable(size int) (int, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case c.serial:
		return size, true
	case c.preface != "":
		return min(size, len(c.preface)), true
	}

	backlog := 0
	for _, n := range c.streams {
		backlog += n
	}
	withinLimits := len(c.streams) <= maxAnonymousStreams && backlog <= maxAnonymousBytes
	return min(size, c.in.next()), withinLimits && !c.writing
}

// noteRead adds the bytes that were just read to the backlog. The first bytes of a connection also
// show whether it is HTTP/2.
func (c *anonymousConn) noteRead(b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.serial {
		return
	}
	if c.preface != "" {
		expected := c.preface[:len(b)]
		c.serial = string(b) != expected
		c.preface = c.preface[len(b):]
		return
	}

	c.in.scan(b, func(f http2.FrameHeader) {
		_, open := c.streams[f.StreamID]
		switch {
		case f.Type == http2.FrameRSTStream:
			delete(c.streams, f.StreamID)
		case open || f.Type == http2.FrameHeaders:
			c.streams[f.StreamID] += int(f.Length)
		}
	})
}

// Write implements [net.Conn].
func (c *anonymousConn) Write(b []byte) (int, error) {
	if c.admitted.Load() {
		return c.Conn.Write(b)
	}
	c.mu.Lock()
	c.writing = true
	c.mu.Unlock()
	defer c.noteWritten(b)
	if err := c.charge(len(b)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// noteWritten removes the streams that b ends from the backlog, and wakes a Read that is waiting.
func (c *anonymousConn) noteWritten(b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.writing = false
	if c.serial {
		return
	}

	c.out.scan(b, func(f http2.FrameHeader) {
		if f.Type == http2.FrameRSTStream || f.Flags.Has(http2.FlagDataEndStream) { // HEADERS has the same flag
			delete(c.streams, f.StreamID)
		}
	})

	select {
	case c.written <- struct{}{}:
	default:
	}
}

// charge waits until the limits allow one read or write.
func (c *anonymousConn) charge(size int) error {
	tokens := min(1+size/anonymousUnit, anonymousBurst)
	_ = c.pace.WaitN(c.limited, tokens) // fails once the limits are lifted
	return c.shared.ChargeTransfer(size)
}

// frameScanner finds the frame headers in one direction of an HTTP/2 connection.
type frameScanner struct {
	header  [frameHeaderBytes]byte
	filled  int // bytes of header
	payload int // bytes until the next header
}

// next returns the bytes left in the current header or payload.
func (s *frameScanner) next() int {
	if s.payload > 0 {
		return s.payload
	}
	return len(s.header) - s.filled
}

// scan consumes b, and calls found for each header that it completes.
func (s *frameScanner) scan(b []byte, found func(http2.FrameHeader)) {
	for len(b) > 0 {
		n := min(len(b), s.next())
		if s.payload > 0 {
			s.payload -= n
		} else {
			s.filled += copy(s.header[s.filled:], b)
		}
		b = b[n:]

		if s.filled == len(s.header) {
			f, _ := http2.ReadFrameHeader(bytes.NewReader(s.header[:])) // fails only on a short read
			s.filled = 0
			s.payload = int(f.Length)
			found(f)
		}
	}
}
