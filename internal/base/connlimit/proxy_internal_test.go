package connlimit

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// When a proxy's pool of connections is full, it makes room by closing ("evicting") one that has no request in
// progress. The test fills the pool twice. The first time is during a client's request, whose connection must survive.
// The second time, that connection is idle, and must be evicted.
func TestProxyEvictsOnlyConnectionsWithoutRequest(t *testing.T) {
	for name, c := range map[string]struct{ tls, http2 bool }{
		"http":  {},
		"h2c":   {http2: true},
		"https": {tls: true},
		"h2":    {tls: true, http2: true},
	} {
		t.Run(name, func(t *testing.T) {
			pool := NewProxy(ProxyConfig{Descriptors: 32, Logger: hclog.NewNullLogger()}).Clients
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				fillPool(t, pool, r.Host)
				_, _ = io.WriteString(w, "complete")
			}))
			defer server.Close()
			protocols := new(http.Protocols)
			protocols.SetHTTP1(!c.http2)
			protocols.SetHTTP2(c.http2)
			protocols.SetUnencryptedHTTP2(c.http2)
			idle := make(chan *Conn, 2) // receives the client's connection whenever it becomes idle
			server.Listener = pool.Limit(server.Listener)
			server.EnableHTTP2 = c.http2
			server.Config.Protocols = protocols
			server.Config.ErrorLog = hclog.NewNullLogger().StandardLogger(nil)
			server.Config.ConnState = func(conn net.Conn, state http.ConnState) {
				TrackRequests(conn, state)
				if state == http.StateIdle {
					idle <- Of(conn)
				}
			}
			if c.tls {
				server.StartTLS()
			} else {
				server.Start()
			}
			server.Client().Transport.(*http.Transport).Protocols = protocols

			// The handler fills the pool, and must still be able to respond.
			response, err := server.Client().Get(server.URL)
			require.NoError(t, err)
			defer response.Body.Close()
			body, err := io.ReadAll(response.Body)
			require.NoError(t, err)
			require.Equal(t, "complete", string(body))

			// Wait until the connection is idle, and fill the pool again.
			if c.http2 {
				<-idle // HTTP/2 is also idle before its first request
			}
			conn := <-idle
			fillPool(t, pool, server.Listener.Addr().String())
			require.Equal(t, closed, pool.stateOf(conn))
		})
	}
}

// fillPool opens silent connections until the first of them is evicted.
func fillPool(t *testing.T, pool *Pool, addr string) {
	var conns []net.Conn
	for range pool.total + 1 {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Error(err)
			return
		}
		t.Cleanup(func() { _ = conn.Close() })
		conns = append(conns, conn)
	}
	_ = conns[0].SetDeadline(time.Now().Add(polltest.Limit()))
	if _, err := io.ReadAll(conns[0]); err != nil {
		t.Errorf("the oldest silent connection was not closed: %v", err)
	}
}
