package pipenet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// bufferSize is how many bytes a writer can be ahead of the reader. Without a buffer, two ends that both write would
// block each other, as when a TLS server rejects a handshake.
const bufferSize = 256 << 10

// stream is one direction of a connection.
type stream struct {
	mu      sync.Mutex
	changed sync.Cond
	data    bytes.Buffer
	reader  streamEnd
	writer  streamEnd
	writing bool // a write is under way, which others must not interleave with
	reset   bool // a write has found the reader closed
}

type streamEnd struct {
	closed   bool
	deadline time.Time
	timer    *time.Timer // signals the deadline
}

func newStream() *stream {
	s := &stream{}
	s.changed.L = &s.mu
	return s
}

// err returns why the end cannot be used, or nil.
func (e *streamEnd) err() error {
	switch {
	case e.closed:
		return net.ErrClosed
	case !e.deadline.IsZero() && !time.Now().Before(e.deadline):
		return os.ErrDeadlineExceeded
	}
	return nil
}

// update makes a change under the lock, and wakes all who wait.
func (s *stream) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

func (s *stream) setDeadline(e *streamEnd, deadline time.Time) {
	s.update(func() {
		if e.timer != nil {
			e.timer.Stop()
		}
		e.deadline = deadline
		if wait := time.Until(deadline); wait > 0 {
			e.timer = time.AfterFunc(wait, func() { s.update(func() {}) })
		}
	})
}

func (s *stream) read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		if err := s.reader.err(); err != nil {
			return 0, &net.OpError{Op: "read", Net: "tcp", Err: err}
		}
		if s.data.Len() > 0 || len(p) == 0 {
			s.changed.Broadcast()
			return s.data.Read(p)
		}
		if s.writer.closed {
			return 0, io.EOF
		}
		s.changed.Wait()
	}
}

func (s *stream) write(p []byte) (written int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.writing {
		s.changed.Wait()
	}
	s.writing = true
	defer func() {
		s.writing = false
		s.changed.Broadcast()
	}()

	for {
		if err := s.writer.err(); err != nil {
			return written, &net.OpError{Op: "write", Net: "tcp", Err: err}
		}
		if s.reset {
			return written, &net.OpError{Op: "write", Net: "tcp", Err: syscall.EPIPE}
		}
		if s.reader.closed { // as with TCP, only the next write fails
			s.reset = true
			return len(p), nil
		}
		n := min(len(p)-written, bufferSize-s.data.Len())
		s.data.Write(p[written : written+n])
		written += n
		if written == len(p) {
			return written, nil
		}
		if n > 0 {
			s.changed.Broadcast()
		}
		s.changed.Wait()
	}
}

// conn is one end of a connection of a [Loopback].
type conn struct {
	in, out       *stream
	local, remote net.Addr
}

func (c *conn) Read(p []byte) (int, error)  { return c.in.read(p) }
func (c *conn) Write(p []byte) (int, error) { return c.out.write(p) }
func (c *conn) LocalAddr() net.Addr         { return c.local }
func (c *conn) RemoteAddr() net.Addr        { return c.remote }

func (c *conn) Close() error {
	c.in.update(func() { c.in.reader.closed = true })
	c.out.update(func() { c.out.writer.closed = true })
	return c.SetDeadline(time.Time{})
}

func (c *conn) SetDeadline(deadline time.Time) error {
	c.in.setDeadline(&c.in.reader, deadline)
	return c.SetWriteDeadline(deadline)
}

func (c *conn) SetReadDeadline(deadline time.Time) error {
	c.in.setDeadline(&c.in.reader, deadline)
	return nil
}

func (c *conn) SetWriteDeadline(deadline time.Time) error {
	c.out.setDeadline(&c.out.writer, deadline)
	return nil
}
