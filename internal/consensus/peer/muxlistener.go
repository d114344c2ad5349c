package peer

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// muxListener accepts the connections of one purpose. Close also closes accepted connections,
// because not all callers do.
type muxListener struct {
	addr   net.Addr
	conns  chan net.Conn
	closed chan struct{}

	mu   sync.Mutex
	open map[*muxConn]struct{} // nil once closed
}

func newMuxListener(addr net.Addr) *muxListener {
	return &muxListener{
		addr:   addr,
		conns:  make(chan net.Conn),
		closed: make(chan struct{}),
		open:   map[*muxConn]struct{}{},
	}
}

// deliver waits until Accept returns conn, which is from node id. It returns false if the
// listener or the connection is closed.
func (l *muxListener) deliver(id string, conn net.Conn) bool {
	tracked := &muxConn{Conn: newAcceptedConn(conn), peer: id, listener: l}
	l.mu.Lock()
	if l.open != nil {
		l.open[tracked] = struct{}{}
	}
	l.mu.Unlock()

	for {
		select {
		case l.conns <- tracked:
			return true
		case <-l.closed:
			return false
		case <-time.After(ackDelay): // a node that is still starting is slow, not silent
			if _, err := tracked.Write(nil); err != nil {
				_ = tracked.Close()
				return false
			}
		}
	}
}

func (l *muxListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *muxListener) Close() error {
	l.mu.Lock()
	open := l.open
	if open != nil {
		close(l.closed)
	}
	l.open = nil
	l.mu.Unlock()
	for conn := range open {
		_ = conn.Conn.Close()
	}
	return nil
}

// closeWhere closes the connections of all nodes for which removed returns true.
func (l *muxListener) closeWhere(removed func(id string) bool) {
	l.mu.Lock()
	var conns []*muxConn
	for conn := range l.open {
		if removed(conn.peer) {
			conns = append(conns, conn)
		}
	}
	l.mu.Unlock()
	for _, conn := range conns {
		_ = conn.Conn.Close()
	}
}

func (l *muxListener) Addr() net.Addr { return l.addr }

type muxConn struct {
	net.Conn
	peer     string // the raft ID
	listener *muxListener
}

// Read returns io.EOF when this side has closed the connection, so that the reader does not log
// an error.
func (c *muxConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if errors.Is(err, net.ErrClosed) {
		err = io.EOF
	}
	return n, err
}

func (c *muxConn) Close() error {
	c.listener.mu.Lock()
	delete(c.listener.open, c)
	c.listener.mu.Unlock()
	return c.Conn.Close()
}
