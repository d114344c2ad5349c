package httponce_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

// resetConn is a connection whose peer has stopped reading.
type resetConn struct{ net.Conn }

func (resetConn) Write([]byte) (int, error) { return 0, syscall.ECONNRESET }

// Writing the request fails, but the server has responded with 413. The caller must get that response.
func TestSendPrefersResponseToFailedWrite(t *testing.T) {
	for _, scheme := range []string{"http", "https"} {
		t.Run(scheme, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				conn, peer := net.Pipe()
				defer peer.Close()
				dial := func(context.Context, string, string) (net.Conn, error) { return resetConn{conn}, nil }
				go func() {
					synctest.Wait() // until the write has failed
					_, _ = io.WriteString(peer, "HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\n\r\n")
				}()
				r, err := http.NewRequest(http.MethodPost, scheme+"://owner", nil)
				require.NoError(t, err)
				response, err := httponce.NewTransport(&http.Transport{DialContext: dial, DialTLSContext: dial}).Send(t.Context(), r)
				require.NoError(t, err)
				require.Equal(t, http.StatusRequestEntityTooLarge, response.StatusCode)
			})
		})
	}
}

// A careless server sends a body after a 204, which looks like a response. It must never reach another request, and
// closing that connection must fail none. With one connection at most, a request is always waiting for it.
func TestSendGivesEachRequestItsOwnResponse(t *testing.T) {
	const stray = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nstray"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if len(body) > 0 {
			_, _ = w.Write(body)
			return
		}
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprintf(conn, "HTTP/1.1 204 No Content\r\nContent-Length: %d\r\n\r\n", len(stray))
		_, _ = conn.Read(make([]byte, 1)) // until the next request
		fmt.Fprint(conn, stray)
	}))
	defer server.Close()
	transport := httponce.NewTransport(&http.Transport{MaxConnsPerHost: 1})
	transport.OnIdleClose = func() { t.Error("the server has closed no idle connection") }
	defer transport.CloseIdleConnections()
	var clients sync.WaitGroup
	for client := range 8 {
		clients.Go(func() {
			for i := range 100 {
				sent := strings.Repeat(fmt.Sprint(client, i), i%2)
				r, _ := http.NewRequest(http.MethodPost, server.URL, strings.NewReader(sent))
				response, err := transport.Send(t.Context(), r)
				if !assert.NoError(t, err) {
					return
				}
				received, err := io.ReadAll(response.Body)
				assert.NoError(t, errors.Join(err, response.Body.Close()))
				assert.Equal(t, sent, string(received))
			}
		})
	}
	clients.Wait()
}
