package api_test

import (
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api"
)

// openPort returns a port without servers, and a function that connects to it and sends first, one
// byte at a time. Call it in a bubble.
func openPort(t *testing.T) (_ *api.Port, send func(first string) net.Conn) {
	n, _ := startPair(t)
	listener := bufconn.Listen(1)
	port := api.OpenPort(listener, n.gateway, nil)
	t.Cleanup(func() { _ = port.Close() })
	return port, func(first string) net.Conn {
		conn, err := listener.DialContext(t.Context())
		require.NoError(t, err)
		go func() { _, _ = io.WriteString(conn, first) }()
		synctest.Wait()
		return conn
	}
}

func TestPortRoutesByFirstBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		port, send := openPort(t)
		send("P") // too short to decide; it must not delay the others
		for first, server := range map[string]net.Listener{"PRI * HTTP/2.0": port.GRPC(), "POST /v1/renew": port.HTTP(), "OPTIONS /": port.HTTP()} {
			start := time.Now()
			send(first)
			conn, err := server.Accept()
			if err != nil || time.Since(start) > 0 {
				t.Fatalf("%q: Accept = %v after %v, want immediate success", first, err, time.Since(start))
			}
			time.Sleep(time.Minute) // no deadline remains
			got := make([]byte, len(first))
			if _, err := io.ReadFull(conn, got); string(got) != first {
				t.Errorf("read %q, %v, want %q", got, err, first)
			}
			_ = conn.Close()
		}
	})
}

// A connection that does not reveal its protocol is closed after 10 s, or as soon as it has sent 16 KiB.
// Closing the port also closes those that no server has accepted.
func TestPortClosesUndecidedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		port, send := openPort(t)
		// The start of a TLS record of 16 KiB, with a ClientHello that announces 64 KiB.
		const hugeHello = "\x16\x03\x01\x40\x00\x01\x00\xff\xff"
		for first, want := range map[string]time.Duration{"": 10 * time.Second, hugeHello: 10 * time.Second, hugeHello + strings.Repeat("x", 16<<10): 0} {
			start := time.Now()
			_, _ = io.ReadAll(send(first))
			if time.Since(start) != want {
				t.Errorf("%d bytes: closed after %v, want %v", len(first), time.Since(start), want)
			}
		}
		start := time.Now()
		pending := io.MultiReader(send(""), send("GET"))
		_ = port.Close()
		_, _ = io.ReadAll(pending)
		if time.Since(start) > 0 {
			t.Errorf("connections outlived Close by %v", time.Since(start))
		}
	})
}

// The client opens an HTTP/2 connection, and then ignores the server's pings, like a proxy whose host was lost.
// The server must close the connection, or that proxy's clients would stay in wait queues.
func TestGatewayClosesSilentHTTP2Connections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := startPair(t)
		server, listener := &http.Server{}, bufconn.Listen(1<<10)
		n.gateway.Configure(server)
		go func() { _ = server.Serve(listener) }()
		defer server.Close()
		conn, err := listener.DialContext(t.Context())
		require.NoError(t, err)
		const preface, settings = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		require.NoError(t, errOf(io.WriteString(conn, preface+settings)))
		start := time.Now()
		require.NoError(t, conn.SetReadDeadline(start.Add(30*time.Second)))
		require.NoError(t, errOf(io.ReadAll(conn)))
		require.Greater(t, time.Since(start), 10*time.Second)
	})
}
