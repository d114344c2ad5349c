package connlimit

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

// pipeListener is a listener of in-memory connections with chosen remote addresses.
type pipeListener struct {
	net.Listener // nil: only Accept and Addr are called
	conns        chan net.Conn
}

func (p pipeListener) Accept() (net.Conn, error) {
	conn, open := <-p.conns
	if !open {
		return nil, net.ErrClosed
	}
	return conn, nil
}
func (p pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

type pipeFrom struct {
	net.Conn
	host string
}

func (c pipeFrom) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.host), Port: 1} }

// connect returns the client's side.
func (p pipeListener) connect(host string) net.Conn {
	client, server := net.Pipe()
	p.conns <- pipeFrom{server, host}
	return client
}

// One address opens five connections, with a limit of two. Numbers 0 and 1 are accepted. 2 and 3 are rejected,
// but stay open for rejectionTime. 4 is closed immediately, because only two may linger like that. Another
// address is unaffected.
func TestConnectionsAreLimitedPerAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const perAddress = 2
		p := pipeListener{conns: make(chan net.Conn)}
		accepted := make(chan net.Conn, 10)
		go func() {
			limit := newPool(limits{total: 100, perAddress: perAddress}, hclog.NewNullLogger()).Limit(p)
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
		for range perAddress + perAddress + 1 {
			clients = append(clients, p.connect("10.0.0.1"))
		}
		clients = append(clients, p.connect("10.0.0.2"))
		synctest.Wait()
		if n := len(accepted); n != perAddress+1 {
			t.Fatalf("accepted %d connections, want %d", n, perAddress+1)
		}
		began := time.Now()
		for _, closed := range []struct {
			conn  int
			after time.Duration
		}{
			{conn: 2 * perAddress, after: 0},
			{conn: perAddress, after: rejectionTime},
		} {
			_, err := clients[closed.conn].Read(make([]byte, 1))
			if took := time.Since(began); !errors.Is(err, io.EOF) || took != closed.after {
				t.Errorf("connection %d: Read = %v after %v, want EOF after %v", closed.conn, err, took, closed.after)
			}
		}
		first := <-accepted
		_ = first.Close()
		_ = first.Close() // counts once
		again := p.connect("10.0.0.1")
		_ = p.connect("10.0.0.1").Close()
		synctest.Wait()
		if n := len(accepted); n != perAddress+1 {
			t.Errorf("%d connections are open after one was closed, want the freed slot reused once", n)
		}
		close(p.conns)
		for conn := range accepted {
			_ = conn.Close()
		}
		_ = again.Close()
		time.Sleep(2 * rejectionTime)
	})
}

// Of 1,024 descriptors, the API port gets 448, the peer port 256 and the metrics port 64. On each port, the
// first address that floods it gets three quarters, and the second the rest.
func TestConnectionsLeaveDescriptorsForStorage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limiter, err := New(Config{
			Descriptors: 1024,
			PerClient:   2000,
			Logger:      hclog.NewNullLogger(),
			Registry:    prometheus.NewRegistry(),
		})
		require.NoError(t, err)
		ports := map[Port]pipeListener{}
		for _, port := range []Port{Peer, API, Metrics} {
			ports[port] = pipeListener{conns: make(chan net.Conn)}
			l := limiter.Limit(port, ports[port])
			go func() {
				for err := error(nil); err == nil; {
					_, err = l.Accept()
				}
			}()
		}
		for _, flood := range []struct {
			port Port
			host string
			want int
		}{
			{port: API, host: "10.0.0.1", want: 336},
			{port: API, host: "10.0.0.1", want: 0},
			{port: API, host: "10.0.0.2", want: 112},
			{port: API, host: "10.0.0.3", want: 0},
			{port: Peer, host: "10.0.0.1", want: 192},
			{port: Peer, host: "10.0.0.2", want: 64},
			{port: Metrics, host: "10.0.0.1", want: 48},
			{port: Metrics, host: "10.0.0.2", want: 16},
		} {
			open := 0
			for range 400 {
				conn := ports[flood.port].connect(flood.host)
				synctest.Wait()
				if conn.SetDeadline(time.Time{}) == nil { // a pipe rejects this once the other end is closed
					open++
				}
			}
			if open != flood.want {
				t.Errorf("%+v: %d connections are open, want %d", flood, open, flood.want)
			}
		}
		for _, p := range ports {
			close(p.conns)
		}
	})
}

// An identity gets three quarters of each limit: 6 of the 8 connections of an address, and 9 of the 12 in
// total.
func TestConnectionsAreLimitedPerIdentity(t *testing.T) {
	p := pipeListener{conns: make(chan net.Conn, 1)}
	pool := newPool(limits{total: 12, perAddress: 8}, hclog.NewNullLogger())
	limit := pool.Limit(p)
	var open []net.Conn
	for _, c := range []struct {
		identity, host string
		attempts, want int
	}{
		{identity: "a", host: "10.0.0.1", attempts: 10, want: 6},
		{identity: "a", host: "10.0.0.2", attempts: 10, want: 3},
		{identity: "b", host: "10.0.0.1", attempts: 2, want: 2},
	} {
		before := len(open)
		for range c.attempts {
			p.connect(c.host)
			accepted, err := limit.Accept()
			require.NoError(t, err)
			if conn := (&notifyingConn{accepted, func() {}}); Of(conn).Admit(c.identity) {
				open = append(open, conn)
			} else {
				_ = conn.Close()
			}
		}
		if got := len(open) - before; got != c.want {
			t.Fatalf("%+v: admitted %d connections, want %d", c, got, c.want)
		}
	}
	for _, conn := range open {
		_ = conn.Close()
		_ = conn.Close() // counts once
	}
	if len(pool.identities) > 0 {
		t.Errorf("closed connections still count: %v", pool.identities)
	}
}
