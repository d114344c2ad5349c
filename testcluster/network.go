package testcluster

import (
	"context"
	"errors"
	"net"
	"sync"
)

var errDisconnected = errors.New("testcluster: the network is disconnected")

// network tracks the connections of one node or client, so that they can all fail at once. The zero
// value is connected.
type network struct {
	mu           sync.Mutex
	disconnected bool
	conns        []net.Conn
}

// disconnect closes all connections. New ones fail until reconnect.
func (n *network) disconnect() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, conn := range n.conns {
		_ = conn.Close()
	}
	n.disconnected = true
	n.conns = nil
}

func (n *network) reconnect() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.disconnected = false
}

// admit tracks conn, or closes it and returns false while the network is disconnected.
func (n *network) admit(conn net.Conn) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.disconnected {
		_ = conn.Close()
		return false
	}
	n.conns = append(n.conns, conn)
	return true
}

func (n *network) dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return conn, err
	}
	admitted := n.admit(conn)
	if !admitted {
		return nil, errDisconnected
	}
	return conn, nil
}

// listener accepts the connections that its network admits.
type listener struct {
	net.Listener
	network *network
}

func (l listener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return conn, err
		}
		admitted := l.network.admit(conn)
		if admitted {
			return conn, nil
		}
	}
}
