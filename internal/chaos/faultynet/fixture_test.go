package faultynet_test

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/internal/chaos/faultynet"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A connection counts as blocked after quietPeriod without data.
const quietPeriod = 100 * time.Millisecond

// greeting is the first byte of a test's connection. The target consumes it, to tell the connection from the
// proxy's probes, which send nothing.
const greeting = "!"

// fixture is a proxy in front of a target that passes its connections to the test.
type fixture struct {
	t                    *testing.T
	proxy                *faultynet.Proxy
	upstream, downstream *faultynet.Link
	target               string
	accepted             chan net.Conn
	listener             net.Listener
	wg                   sync.WaitGroup // the accept loop
	readers              sync.WaitGroup // goroutines that wait for a connection's first byte
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	addrs := porttest.Addrs(t, 2)
	s := &fixture{t: t, upstream: faultynet.NewLink(), downstream: faultynet.NewLink(), target: addrs[0], accepted: make(chan net.Conn, 100)}
	p, err := faultynet.Open(faultynet.Config{Listen: addrs[1], Target: s.target, Upstream: s.upstream, Downstream: s.downstream})
	require.NoError(t, err)
	s.proxy = p
	t.Cleanup(func() {
		s.proxy.Close()
		s.stopTarget()
		s.readers.Wait()
		close(s.accepted)
		for conn := range s.accepted {
			_ = conn.Close()
		}
	})
	s.startTarget()
	return s
}

// startTarget starts the target's listener.
func (s *fixture) startTarget() {
	s.t.Helper()
	ln, err := net.Listen("tcp", s.target)
	require.NoError(s.t, err)
	s.listener = ln
	s.wg.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			s.readers.Go(func() {
				if n, _ := conn.Read(make([]byte, 1)); n == 0 { // a probe
					_ = conn.Close()
					return
				}
				s.accepted <- conn
			})
		}
	})
}

// stopTarget stops the target's listener.
func (s *fixture) stopTarget() {
	_ = s.listener.Close()
	s.wg.Wait()
	polltest.Eventually(s.t, polltest.Limit(), "no forked child holds the listener", func() bool { return refuses(s.target) })
}

// dial connects to the proxy, once it is listening.
func (s *fixture) dial() *net.TCPConn {
	s.t.Helper()
	var conn net.Conn
	polltest.Eventually(s.t, polltest.Limit(), "the proxy accepts", func() (ok bool) {
		var err error
		conn, err = net.Dial("tcp", s.proxy.Addr())
		return err == nil
	})
	s.t.Cleanup(func() { _ = conn.Close() })
	return conn.(*net.TCPConn)
}

// pair returns both ends of a connection.
func (s *fixture) pair() (client, server *net.TCPConn) {
	s.t.Helper()
	client = s.dial()
	s.send(client, greeting)
	return client, s.accept()
}

func (s *fixture) accept() *net.TCPConn {
	s.t.Helper()
	select {
	case conn := <-s.accepted:
		s.t.Cleanup(func() { _ = conn.Close() })
		return conn.(*net.TCPConn)
	case <-time.After(polltest.Limit()):
		s.t.Fatal("no connection reached the target")
		return nil
	}
}

func (s *fixture) send(conn net.Conn, text string) {
	s.t.Helper()
	if _, err := conn.Write([]byte(text)); err != nil {
		s.t.Fatal(err)
	}
}

func (s *fixture) expectData(conn net.Conn, text string) {
	s.t.Helper()
	got := make([]byte, len(text))
	_ = conn.SetReadDeadline(time.Now().Add(polltest.Limit()))
	if _, err := io.ReadFull(conn, got); err != nil || string(got) != text {
		s.t.Fatalf("got %q, %v; want %q", got, err, text)
	}
}

// expectNoData fails the test if conn receives anything within quietPeriod.
func (s *fixture) expectNoData(conn net.Conn) {
	s.t.Helper()
	_ = conn.SetReadDeadline(time.Now().Add(quietPeriod))
	n, err := conn.Read(make([]byte, 1))
	if timeout, ok := errors.AsType[net.Error](err); n > 0 || !ok || !timeout.Timeout() {
		s.t.Fatalf("Read() = %d, %v, want a timeout", n, err)
	}
}

func (s *fixture) expectReset(conn net.Conn) {
	s.t.Helper()
	_ = conn.SetReadDeadline(time.Now().Add(polltest.Limit()))
	if _, err := io.Copy(io.Discard, conn); !errors.Is(err, syscall.ECONNRESET) {
		s.t.Fatalf("Read() = %v, want ECONNRESET", err)
	}
}

// refuses reports whether nothing listens at addr.
func refuses(addr string) bool {
	conn, err := net.Dial("tcp", addr)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
