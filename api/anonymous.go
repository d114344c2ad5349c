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
	// anonymousRate and anonymousBurst limit the reads and writes per second. A health check takes
	// up to 10, and loading the web UI about 100. Each anonymousUnit bytes count as one more.
	anonymousRate, anonymousBurst, anonymousUnit = 50, 200, 16 << 10
	// maxAnonymousStreams and maxAnonymousBytes limit the requests without a complete response.
	maxAnonymousStreams, maxAnonymousBytes = 8, 64 << 10
)

var errAnonymousBacklog = errors.New("too many unfinished requests on an unauthenticated connection")

// anonymousConn limits the cost of a connection until one of its requests is authenticated: it is
// served at a limited rate, and is not read while it has a backlog. It delays instead of rejecting,
// because the credentials of the first request may still be under verification.
//
// It works below the servers, which also spend memory and time on input that reaches no handler.
type anonymousConn struct {
	net.Conn
	shared   *connlimit.Conn // the limits of its address and port
	admitted atomic.Bool
	pace     *rate.Limiter
	limited  context.Context // ends on admit or Close
	lift     context.CancelFunc
	written  chan struct{} // signals the end of a write

	mu      sync.Mutex
	writing bool
	preface string // the part of the HTTP/2 preface that has not been read
	serial  bool   // it is not HTTP/2, so it has one request at a time
	in, out frameScanner
	streams map[uint32]int // the request bytes of each open stream
}

func newAnonymousConn(conn net.Conn, shared *connlimit.Conn) *anonymousConn {
	c := &anonymousConn{
		Conn: conn, shared: shared, pace: rate.NewLimiter(anonymousRate, anonymousBurst), written: make(chan struct{}, 1),
		preface: http2.ClientPreface, streams: map[uint32]int{},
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
	size, ok := c.readable(len(b))
	for ; !ok; size, ok = c.readable(len(b)) {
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

// readable reports whether the backlog allows a read, and shortens it to one part of a frame.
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
	return min(size, c.in.next()), !c.writing && len(c.streams) <= maxAnonymousStreams && backlog <= maxAnonymousBytes
}

func (c *anonymousConn) noteRead(b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.serial:
	case c.preface != "":
		c.serial, c.preface = c.preface[:len(b)] != string(b), c.preface[len(b):]
	default:
		c.in.scan(b, func(f http2.FrameHeader) {
			if _, open := c.streams[f.StreamID]; f.Type == http2.FrameRSTStream {
				delete(c.streams, f.StreamID)
			} else if open || f.Type == http2.FrameHeaders {
				c.streams[f.StreamID] += int(f.Length)
			}
		})
	}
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
	_ = c.pace.WaitN(c.limited, min(1+size/anonymousUnit, anonymousBurst)) // fails once the limits are lifted
	return c.shared.ChargeTransfer(size)
}

// frameScanner finds the frame headers in one direction of an HTTP/2 connection.
type frameScanner struct {
	header  [9]byte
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
		} else if s.filled += copy(s.header[s.filled:], b); s.filled == len(s.header) {
			f, _ := http2.ReadFrameHeader(bytes.NewReader(s.header[:])) // fails only on a short read
			s.filled, s.payload = 0, int(f.Length)
			found(f)
		}
		b = b[n:]
	}
}
