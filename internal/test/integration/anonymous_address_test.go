package integration_test

import (
	"bufio"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/internal/base/tlsfiles"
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
	const api, peer, metrics = "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"
	bubble.Test(t, func(t *testing.T) {
		files := newAuthority(t).files("n1", "127.0.0.1")
		ports := map[string]*bufconn.Listener{}
		cfg := node.Config{
			ID: "n1", DataDir: t.TempDir(), APIAddr: api, PeerAddr: peer, MetricsAddr: metrics, Cluster: []node.Peer{{ID: "n1", Addr: peer}},
			TLS: files, PeerTLS: files, Policy: filepath.Join(t.TempDir(), "policy.yaml"), ClientConnections: 8,
		}
		write(t, cfg.Policy, fmt.Appendf(nil, "%stokens: [{identity: operator, sha256: %x}]", policy, sha256.Sum256([]byte("secret"))))
		deps := node.SystemDeps(hclog.NewNullLogger())
		deps.Listen = func(addr string) (net.Listener, error) {
			ports[addr] = bufconn.Listen(16 << 10)
			return &balancerListener{Listener: pipeListener{ports[addr]}}, nil
		}
		n, err := node.Start(t.Context(), cfg, deps)
		require.NoError(t, err)
		defer n.Close()
		config := clientTLS(t, tlsfiles.Files{CA: files.CA})
		config.ServerName = "127.0.0.1"

		for addr, path := range map[string]string{api: "/v1/lease", metrics: "/debug/pprof/unknown"} {
			connect := func() net.Conn {
				conn, err := ports[addr].Dial()
				require.NoError(t, err)
				return tls.Client(conn, config)
			}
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
