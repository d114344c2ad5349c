package peer

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// muxListener is the net.Listener for the connections of one [Purpose], such as raft's. All purposes share one
// TCP port: the [Port] performs the handshake, and passes the connection to deliver.
//
// The listener tracks the connections that it has handed out, so that it can close those of a removed member.
// Close closes all of them, because not all callers of Accept do.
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
		case <-time.After(ackDelay):
			// Nobody calls Accept while this node is starting. Send an empty frame as a sign of life, or the
			// peer would conclude that the network has dropped the connection; see conn.go.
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

// muxConn is a connection that its listener tracks until it is closed.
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
