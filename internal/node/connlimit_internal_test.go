package node

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/bubble"
)

// pipes is a listener for connections from addresses that the test names.
type pipes struct {
	net.Listener // nil: only what follows is used
	conns        chan net.Conn
}

func (p pipes) Accept() (net.Conn, error) {
	conn, open := <-p.conns
	if !open {
		return nil, net.ErrClosed
	}
	return conn, nil
}
func (p pipes) Addr() net.Addr { return &net.TCPAddr{} }

type pipeFrom struct {
	net.Conn
	host string
}

func (c pipeFrom) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.host), Port: 1} }

// connect returns the client's side.
func (p pipes) connect(host string) net.Conn {
	client, server := net.Pipe()
	p.conns <- pipeFrom{server, host}
	return client
}

// TestConnectionsOfOneAddressAreLimited holds that an address gets no more than its share until one
// of its connections is closed, and that others get theirs.
func TestConnectionsOfOneAddressAreLimited(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const most = 2
		p := pipes{conns: make(chan net.Conn)}
		refused := refusedConnections().WithLabelValues("api")
		accepted := make(chan net.Conn, 10)
		go func() {
			limit := newConnLimit(p, most, refused, hclog.NewNullLogger())
			for {
				conn, err := limit.Accept()
				if err != nil {
					close(accepted)
					return
				}
				accepted <- conn
			}
		}()
		var clients []net.Conn
		for range most + most + 1 {
			clients = append(clients, p.connect("10.0.0.1"))
		}
		clients = append(clients, p.connect("10.0.0.2"))
		synctest.Wait()
		if n := len(accepted); n != most+1 {
			t.Fatalf("%d connections are accepted", n)
		}
		began := time.Now()
		for _, closed := range []struct {
			conn  int
			after time.Duration
		}{{2 * most, 0}, {most, refusalTime}} {
			_, err := clients[closed.conn].Read(make([]byte, 1))
			if took := time.Since(began); !errors.Is(err, io.EOF) || took != closed.after {
				t.Errorf("connection %d: %v after %v", closed.conn, err, took)
			}
		}
		first := <-accepted
		_, _ = first.Close(), first.Close() // counts once
		again := p.connect("10.0.0.1")
		_ = p.connect("10.0.0.1").Close()
		synctest.Wait()
		if n := len(accepted); n != most+1 {
			t.Errorf("%d connections are open after one was closed", n)
		}
		close(p.conns)
		for conn := range accepted {
			_ = conn.Close()
		}
		_ = again.Close()
		time.Sleep(2 * refusalTime)
	})
}
