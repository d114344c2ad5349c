package api

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http2"
)

// A client without credentials must not be able to fill the node's memory by sending requests faster than the node
// responds. So until a connection has authenticated, an [anonymousConn] wraps it, and stops reading while too many
// requests are unfinished. This file does the counting. The anonymousConn calls awaitCapacity and noteRead around each
// read, and beginWrite and endWrite around each write.

const (
	// maxAnonymousStreams and maxAnonymousBytes limit the backlog, which is the unfinished requests, of a connection
	// that has not authenticated. Above either limit, the node stops reading from it.
	maxAnonymousStreams = 8
	maxAnonymousBytes   = 64 << 10

	// frameHeaderBytes is the size of the header of an HTTP/2 frame.
	frameHeaderBytes = 9
)

var errAnonymousBacklog = errors.New("too many unfinished requests on an unauthenticated connection")

// connProtocol is what the first bytes of a connection have shown. Every HTTP/2 client begins with a fixed preface.
type connProtocol int

const (
	protocolUnknown connProtocol = iota // the bytes so far match the start of the preface
	protocolHTTP1                       // it has one request at a time, and so no backlog
	protocolHTTP2
)

// http2Backlog tracks the requests of a connection that have no complete response yet. It sees only bytes, so it
// follows the HTTP/2 frames in both directions: a request joins the backlog with its HEADERS frame, and leaves with
// the frame that ends or resets its stream. It is safe for concurrent use.
type http2Backlog struct {
	writeEnded chan struct{} // wakes awaitCapacity

	mu            sync.Mutex
	protocol      connProtocol
	unreadPreface string         // the part of the HTTP/2 preface that has not arrived yet
	in, out       frameScanner   // for the frames from and to the client
	streams       map[uint32]int // the bytes received for each unfinished request, by stream ID
	// writing is set during a write, and pauses reads. Otherwise a client that reads nothing could keep sending frames
	// whose responses pile up in the server.
	writing bool
}

func newHTTP2Backlog() *http2Backlog {
	return &http2Backlog{
		writeEnded:    make(chan struct{}, 1),
		unreadPreface: http2.ClientPreface,
		streams:       map[uint32]int{},
	}
}

// awaitCapacity waits until the backlog allows a read, and returns how many of size bytes it may take.
func (l *http2Backlog) awaitCapacity(ctx context.Context, size int) (int, error) {
	for {
		n, allowed := l.readable(size)
		if allowed {
			return n, nil
		}
		select {
		case <-l.writeEnded: // only a response can shrink the backlog
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-time.After(defaultTimeout):
			return 0, errAnonymousBacklog
		}
	}
}

// readable returns how many of size bytes the next read may take, and whether the backlog allows a
// read now. A read stops at the end of a frame's header or payload, so that the backlog is checked
// again before each frame.
func (l *http2Backlog) readable(size int) (int, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	switch l.protocol {
	case protocolHTTP1:
		return size, true
	case protocolUnknown:
		return min(size, len(l.unreadPreface)), true
	}

	backlogBytes := 0
	for _, n := range l.streams {
		backlogBytes += n
	}
	withinLimits := len(l.streams) <= maxAnonymousStreams && backlogBytes <= maxAnonymousBytes
	return min(size, l.in.next()), withinLimits && !l.writing
}

// noteRead adds the bytes that were just read to the backlog. The first bytes of a connection also
// show whether it is HTTP/2.
func (l *http2Backlog) noteRead(b []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()

	switch l.protocol {
	case protocolUnknown:
		l.matchPrefaceLocked(b)
	case protocolHTTP2:
		l.countRequestsLocked(b)
	}
}

func (l *http2Backlog) matchPrefaceLocked(b []byte) {
	rest, matches := strings.CutPrefix(l.unreadPreface, string(b))
	l.unreadPreface = rest
	switch {
	case !matches:
		l.protocol = protocolHTTP1
	case rest == "":
		l.protocol = protocolHTTP2
	}
}

func (l *http2Backlog) countRequestsLocked(b []byte) {
	l.in.scan(b, func(f http2.FrameHeader) {
		_, open := l.streams[f.StreamID]
		switch {
		case f.Type == http2.FrameRSTStream:
			delete(l.streams, f.StreamID)
		case open || f.Type == http2.FrameHeaders:
			l.streams[f.StreamID] += int(f.Length)
		}
	})
}

// beginWrite pauses reads until endWrite.
func (l *http2Backlog) beginWrite() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writing = true
}

// endWrite removes the streams that b ends from the backlog, and wakes a Read that is waiting.
func (l *http2Backlog) endWrite(b []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.writing = false
	if l.protocol == protocolHTTP1 {
		return
	}

	l.out.scan(b, func(f http2.FrameHeader) {
		endsResponse := f.Flags.Has(http2.FlagDataEndStream) // DATA and HEADERS frames use the same bit
		if f.Type == http2.FrameRSTStream || endsResponse {
			delete(l.streams, f.StreamID)
		}
	})

	select {
	case l.writeEnded <- struct{}{}:
	default:
	}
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
