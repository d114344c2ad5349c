package integration_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/node"
)

// balancerListener makes all connections come from one IP address.
type balancerListener struct {
	net.Listener
	port int
}

func (l *balancerListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	l.port++
	return balancerConn{conn, &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: l.port}}, err
}

type balancerConn struct {
	net.Conn
	from net.Addr
}

func (c balancerConn) RemoteAddr() net.Addr { return c.from }

// On the fake clock, a request takes time only if a limit delays it.
func TestAnonymousCallersShareLimitsOfTheirAddress(t *testing.T) {
	testsize.Full(t, "sends thousands of requests")
	synctest.Test(t, func(t *testing.T) {
		n := startPipeNode(t, func(cfg *node.Config, deps *node.Deps) {
			cfg.ClientConnections = 8
			listen := deps.Listen
			deps.Listen = func(addr string) (net.Listener, error) {
				ln, err := listen(addr)
				return &balancerListener{Listener: ln}, err
			}
		})
		defer n.Close()
		config := n.anonymousTLS()

		for addr, path := range map[string]string{pipeAPI: "/v1/lease", pipeMetrics: "/debug/pprof/unknown"} {
			checkAddressLimit(protectedPage{
				t:       t,
				addr:    addr,
				path:    path,
				connect: func() net.Conn { return tls.Client(n.dial(addr), config) },
			})
		}
	})
}

// checkAddressLimit uses up the limit of an address with forged tokens, and checks who is delayed.
func checkAddressLimit(p protectedPage) {
	established := p.connect()
	p.sendValid(established)

	// No connection exceeds its own limit here, so only that of the address can cause a delay.
	p.requireEventuallyThrottled("new connections", 100, p.connect)

	// Callers with a valid token are hardly affected, although they have the same address.
	require.Zero(p.t, p.sendValid(established), "delay of an authenticated connection to %s", p.addr)
	shared := p.connect()
	require.Less(p.t, p.sendValid(shared), time.Second, "delay of a new, valid caller at %s", p.addr)

	// A load balancer may use one connection for many callers, so a valid token must not exempt later forged ones.
	p.requireEventuallyThrottled("an authenticated connection", 200, func() net.Conn { return shared })
}

// protectedPage sends batches of requests to a path that requires a token.
type protectedPage struct {
	t          *testing.T
	addr, path string
	connect    func() net.Conn
}

// requireEventuallyThrottled sends batches with a forged token, each on nextConn(), until one is delayed. It gives
// up after more than maxBatches.
func (p protectedPage) requireEventuallyThrottled(what string, maxBatches int, nextConn func() net.Conn) {
	p.t.Helper()
	for range maxBatches + 1 {
		if delay := p.sendBatch(nextConn(), "forged"); delay > 0 {
			return
		}
	}
	p.t.Fatalf("forged tokens on %s to %s were never delayed", what, p.addr)
}

// validPipeToken is the token that the node of startPipeNode accepts.
const validPipeToken = "secret"

func (p protectedPage) sendValid(conn net.Conn) time.Duration {
	return p.sendBatch(conn, validPipeToken)
}

// sendBatch returns the time for 50 requests, which is within the limit of one connection.
func (p protectedPage) sendBatch(conn net.Conn, token string) time.Duration {
	began := time.Now()
	reader := bufio.NewReader(conn)
	for range 50 {
		fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer %s\r\n\r\n", p.path, token)
		response, err := http.ReadResponse(reader, nil)
		require.NoError(p.t, err, p.addr)
		_, _ = io.Copy(io.Discard, response.Body) // the next response would fail too
		if token == validPipeToken {
			require.NotEqual(p.t, http.StatusUnauthorized, response.StatusCode)
		} else {
			require.Equal(p.t, http.StatusUnauthorized, response.StatusCode)
		}
	}
	return time.Since(began)
}
