package sim

import (
	"net"
	"syscall"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// address is a simulated [net.Addr].
type address string

func (a address) Network() string { return "sim" }
func (a address) String() string  { return string(a) }

// listener is a simulated [net.Listener]. [network.connect] queues new connections, and Accept takes them.
type listener struct {
	network *network
	host    host
	addr    string
	arrived chan struct{} // a signal that queue is not empty

	// Guarded by the network's mutex.
	queue  []net.Conn
	closed bool
	ended  chan struct{} // closed when closed is set
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		l.network.mu.Lock()
		if len(l.queue) > 0 && !l.closed {
			conn := l.queue[0]
			l.queue = l.queue[1:]
			l.network.mu.Unlock()
			return conn, nil
		}
		l.network.mu.Unlock()
		select {
		case <-l.arrived:
		case <-l.ended:
			return nil, &net.OpError{Op: "accept", Net: "sim", Addr: l.Addr(), Err: net.ErrClosed}
		}
	}
}

func (l *listener) queueLocked(conn net.Conn) {
	l.queue = append(l.queue, conn)
	wakeup.Signal(l.arrived)
}

// endLocked makes Accept fail from now on. The network also calls it when the host crashes.
func (l *listener) endLocked() {
	if !l.closed {
		l.closed = true
		close(l.ended)
	}
}

// Close stops listening and resets unaccepted connections.
func (l *listener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.closed {
		return &net.OpError{Op: "close", Net: "sim", Addr: l.Addr(), Err: net.ErrClosed}
	}
	if l.network.listeners[l.addr] == l {
		delete(l.network.listeners, l.addr)
	}
	l.endLocked()
	for _, conn := range l.queue {
		conn.(*connEnd).wire.resetLocked(syscall.ECONNRESET)
	}
	return nil
}

func (l *listener) Addr() net.Addr { return address(l.addr) }
