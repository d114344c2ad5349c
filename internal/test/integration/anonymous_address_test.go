package integration_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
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
	if testing.Short() {
		t.Skip("sends thousands of requests")
	}
	bubble.Test(t, func(t *testing.T) {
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
			connect := func() net.Conn { return tls.Client(n.dial(addr), config) }
			// send returns the time for 50 requests, which is within the limit of one connection.
			send := func(conn net.Conn, token string) time.Duration {
				began := time.Now()
				reader := bufio.NewReader(conn)
				for range 50 {
					fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer %s\r\n\r\n", path, token)
					response, err := http.ReadResponse(reader, nil)
					require.NoError(t, err, addr)
					_, _ = io.Copy(io.Discard, response.Body) // the next response would fail too
					require.Equal(t, token != "secret", response.StatusCode == http.StatusUnauthorized)
				}
				return time.Since(began)
			}
			established := connect()
			send(established, "secret")
			for i := 0; send(connect(), "forged") == 0; i++ {
				require.Less(t, i, 100, "new connections to %s multiply the limit", addr)
			}
			require.Zero(t, send(established, "secret"), "delay of an authenticated connection to %s", addr)
			shared := connect()
			require.Less(t, send(shared, "secret"), time.Second, "delay of a new, valid caller at %s", addr)
			for i := 0; send(shared, "forged") == 0; i++ {
				require.Less(t, i, 200, "denials on an authenticated connection to %s are free", addr)
			}
		}
	})
}
