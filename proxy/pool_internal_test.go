package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// testPool is a pool with real sockets.
type testPool struct {
	pool
	app        *application
	complaints atomic.Int64 // the calls of onUnsafeReuse
}

func newTestPool(t *testing.T, handler http.HandlerFunc) *testPool {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	p := &testPool{app: startApplication(&Config{Upstream: server.Listener.Addr().String(), HangTimeout: time.Minute, system: newSystem()})}
	t.Cleanup(func() { assert.NoError(t, p.app.stop()) })
	p.dial = p.app.dial
	p.onUnsafeReuse = func() { p.complaints.Add(1) }
	return p
}

// fetch returns up to limit bytes of a body.
func (p *testPool) fetch(ctx context.Context, path string, limit int64) (string, error) {
	response, err := p.send(ctx, p.app.newRequest(http.MethodGet, path))
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, limit))
	return string(body), err
}

// Clients alternate between a request that they abandon and one that they complete. Each response repeats its path,
// so it would show if the rest of an abandoned response reached the next user of the connection.
func TestPoolGivesEachRequestItsOwnResponse(t *testing.T) {
	var connections sync.Map
	var reused atomic.Bool
	p := newTestPool(t, func(w http.ResponseWriter, r *http.Request) {
		if _, seen := connections.LoadOrStore(r.RemoteAddr, nil); seen {
			reused.Store(true)
		}
		w.WriteHeader(http.StatusEarlyHints)
		fmt.Fprint(w, strings.Repeat(r.URL.Path, 1000))
	})
	var clients sync.WaitGroup
	for client := range 8 {
		clients.Go(func() {
			for i := range 100 {
				impatient, cancel := context.WithTimeout(t.Context(), time.Duration(i)*10*time.Microsecond)
				_, _ = p.fetch(impatient, "/left", int64(100*i)) // gives up at any point
				cancel()
				path := fmt.Sprint("/", client, "/", i)
				body, err := p.fetch(t.Context(), path, 1<<20)
				assert.NoError(t, err)
				assert.Equal(t, strings.Repeat(path, 1000), body)
			}
		})
	}
	clients.Wait()
	require.True(t, reused.Load())
	require.Zero(t, p.complaints.Load())
}

// The server sends raw text, and closes the connection. Whether or not that is a complete response, the connection
// must not return to the pool.
func TestPoolAcceptsOnlyACompleteResponse(t *testing.T) {
	for text, complete := range map[string]bool{
		"HTTP/1.1 200 OK\r\n\r\nuntil the close":                          true,
		"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort":               false,
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n": false,
		"HTTP/1.1 204 OK\r\nContent-Length: 9\r\n\r\n":                    true,
		"HTTP/1.1 099 OK\r\n\r\nHTTP/1.1 200 OK\r\n\r\n":                  false,
		"HTTP/1.1 101 OK\r\n\r\n":                                         false,

		"HTTP/1.1 200 OK\r\nLarge: " + strings.Repeat("x", maxResponseHeaderBytes) + "\r\n\r\n": false,
	} {
		p := newTestPool(t, func(w http.ResponseWriter, _ *http.Request) {
			conn, _, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			fmt.Fprint(conn, text)
		})
		_, err := p.fetch(t.Context(), "/", 100)
		require.Equal(t, complete, err == nil, "%.50q: %v", text, err)
		require.Nil(t, p.takeIdle())
	}
}

func TestPoolNoticesInputOnAnIdleConnection(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	for name, act := range map[string]func(net.Conn){
		"a close":    func(server net.Conn) { _ = server.Close() },
		"a response": func(server net.Conn) { fmt.Fprint(server, "HTTP/1.1 408 Timeout\r\n\r\n") },
	} {
		conn, err := net.Dial("tcp", listener.Addr().String())
		require.NoError(t, err)
		defer conn.Close()
		server, err := listener.Accept()
		require.NoError(t, err)
		defer server.Close()
		c := &pooledConn{Conn: &upstreamConn{Conn: conn}, reader: bufio.NewReader(conn)}
		require.True(t, c.isQuiet())
		act(server)
		polltest.Eventually(t, time.Minute, name+" is noticed", func() bool { return !c.isQuiet() })
	}
}
