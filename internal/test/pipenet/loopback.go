package pipenet

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
)

const (
	firstPort = 10_000 // above the ports that tests use as addresses where nothing listens
	backlog   = 128
)

// Loopback imitates TCP on 127.0.0.1, for servers that need more than a [Network]: connections have addresses and
// buffers, a dial does not wait for Accept, and only one listener can have an address. The zero value is ready, and
// safe for concurrent use.
type Loopback struct {
	mu        sync.Mutex
	ports     int // how many have been handed out
	listeners map[string]*loopbackListener
}

// Listen returns a listener for an IP address and a port. Port 0 selects one that has never been used. If the address
// has a listener, the error is [syscall.EADDRINUSE].
func (n *Loopback) Listen(address string) (net.Listener, error) {
	parsed, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", address, err)
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	addr := net.TCPAddrFromAddrPort(parsed)
	if addr.Port == 0 {
		addr.Port = n.takePort()
	}
	if n.listeners[addr.String()] != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: addr, Err: syscall.EADDRINUSE}
	}
	if n.listeners == nil {
		n.listeners = map[string]*loopbackListener{}
	}
	l := &loopbackListener{network: n, addr: addr, backlog: make(chan net.Conn, backlog)}
	n.listeners[addr.String()] = l
	return l, nil
}

// Dial returns [syscall.ECONNREFUSED] if nothing listens on address, or the listener's backlog is full.
func (n *Loopback) Dial(ctx context.Context, address string) (net.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.listeners[address]
	if l == nil || len(l.backlog) == backlog {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: fmt.Errorf("%s: %w", address, syscall.ECONNREFUSED)}
	}
	from := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: n.takePort()}
	up, down := newStream(), newStream()
	l.backlog <- &conn{in: up, out: down, local: l.addr, remote: from}
	return &conn{in: down, out: up, local: from, remote: l.addr}, nil
}

func (n *Loopback) takePort() int {
	n.ports++
	return firstPort + n.ports
}

type loopbackListener struct {
	network *Loopback
	addr    *net.TCPAddr
	backlog chan net.Conn // closed by Close
}

func (l *loopbackListener) Addr() net.Addr { return l.addr }

func (l *loopbackListener) Accept() (net.Conn, error) {
	conn, open := <-l.backlog
	if !open {
		return nil, net.ErrClosed
	}
	return conn, nil
}

func (l *loopbackListener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.addr.String()] != l {
		return net.ErrClosed
	}
	delete(l.network.listeners, l.addr.String())
	close(l.backlog)
	for conn := range l.backlog {
		_ = conn.Close()
	}
	return nil
}
