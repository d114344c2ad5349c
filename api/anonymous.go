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

// anonymousConn limits what a client's connection can cost the node while it is anonymous, that is, until one
// of its requests has been authenticated. [Config.authenticate] then calls admit, after which reads and writes
// pass straight through. Until then, there are two limits:
//
//   - Reads and writes wait for a rate limiter.
//   - Reads wait while the backlog is too large. The backlog is the requests that have no complete response
//     yet.
//
// Both limits delay instead of rejecting, because a valid client may send many requests while the node is still
// verifying the credentials of the first.
//
// An anonymousConn sits between TLS and the gRPC or HTTP server, because those servers also spend memory and
// time on input that reaches no handler. At that layer it sees only bytes. So it follows the HTTP/2 frames in
// both directions: a request joins the backlog with its HEADERS frame, and leaves with the frame that ends or
// resets its stream.
type anonymousConn struct {
	net.Conn
	shared     *connlimit.Conn    // charges the CPU budget that all connections of the address share
	admitted   atomic.Bool        // a request has been authenticated
	pace       *rate.Limiter      // limits the reads and writes of this connection
	limited    context.Context    // ends on admit or Close
	liftLimits context.CancelFunc // ends limited
	written    chan struct{}      // signals the end of a write

	mu sync.Mutex
	// writing is set during a Write, and pauses HTTP/2 reads. Otherwise a client that reads nothing could keep
	// sending frames whose responses pile up in the server.
	writing bool
	// unreadPreface is what remains to be read of the fixed string with which every HTTP/2 client begins.
	unreadPreface string
	// isHTTP1 is set if the client began with anything else. HTTP/1 has one request at a time, so it has no
	// backlog.
	isHTTP1 bool
	in, out frameScanner
	backlog map[uint32]int // the bytes received for each unfinished request, by stream ID
}

func newAnonymousConn(conn net.Conn, shared *connlimit.Conn) *anonymousConn {
	c := &anonymousConn{
		Conn:          conn,
		shared:        shared,
		pace:          rate.NewLimiter(anonymousRate, anonymousBurst),
		written:       make(chan struct{}, 1),
		unreadPreface: http2.ClientPreface,
		backlog:       map[uint32]int{},
	}
	c.limited, c.liftLimits = context.WithCancel(context.Background())
	return c
}

// admit lifts the limits. c may be nil.
func (c *anonymousConn) admit() {
	if c != nil && !c.admitted.Load() {
		c.admitted.Store(true)
		c.liftLimits()
		c.shared.Trust()
	}
}

// Close implements [net.Conn].
func (c *anonymousConn) Close() error {
	defer c.liftLimits()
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
	case c.isHTTP1:
		return size, true
	case c.unreadPreface != "":
		return min(size, len(c.unreadPreface)), true
	}

	backlogBytes := 0
	for _, n := range c.backlog {
		backlogBytes += n
	}
	withinLimits := len(c.backlog) <= maxAnonymousStreams && backlogBytes <= maxAnonymousBytes
	return min(size, c.in.next()), withinLimits && !c.writing
}

// noteRead adds the bytes that were just read to the backlog. The first bytes of a connection also
// show whether it is HTTP/2.
func (c *anonymousConn) noteRead(b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.isHTTP1 {
		return
	}
	if c.unreadPreface != "" {
		expected := c.unreadPreface[:len(b)]
		c.isHTTP1 = string(b) != expected
		c.unreadPreface = c.unreadPreface[len(b):]
		return
	}

	c.in.scan(b, func(f http2.FrameHeader) {
		_, open := c.backlog[f.StreamID]
		switch {
		case f.Type == http2.FrameRSTStream:
			delete(c.backlog, f.StreamID)
		case open || f.Type == http2.FrameHeaders:
			c.backlog[f.StreamID] += int(f.Length)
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
	if c.isHTTP1 {
		return
	}

	c.out.scan(b, func(f http2.FrameHeader) {
		endsResponse := f.Flags.Has(http2.FlagDataEndStream) // DATA and HEADERS frames use the same bit
		if f.Type == http2.FrameRSTStream || endsResponse {
			delete(c.backlog, f.StreamID)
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
	filled  int // how many bytes of header have arrived
	payload int // how many bytes of the current frame's payload are still to come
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
