// Package pipenet is a network in memory, on which servers and clients can run on the fake clock of
// testing/synctest.
package pipenet

import (
	"context"
	"net"
	"sync"
	"syscall"
)

// Network connects dialers to listeners with [net.Pipe]. The zero value is ready, and safe for concurrent use.
type Network struct{ listeners sync.Map }

// Listen returns a listener for address, which replaces any other. It never fails.
func (n *Network) Listen(_, address string) (net.Listener, error) {
	l := &listener{conns: make(chan net.Conn)}
	l.open, l.close = context.WithCancel(context.Background())
	n.listeners.Store(address, l)
	return l, nil
}

// Dial returns [syscall.ECONNREFUSED] if nothing listens on address.
func (n *Network) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	found, ok := n.listeners.Load(address)
	if !ok {
		return nil, syscall.ECONNREFUSED
	}

	l := found.(*listener)
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.open.Done():
		return nil, syscall.ECONNREFUSED
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

type listener struct {
	conns chan net.Conn
	open  context.Context // canceled by Close
	close context.CancelFunc
}

func (l *listener) Addr() net.Addr { return &net.TCPAddr{} }

func (l *listener) Close() error {
	l.close()
	return nil
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}
