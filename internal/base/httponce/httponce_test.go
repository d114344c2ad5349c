package httponce_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

// resetConn is a connection whose peer has stopped reading.
type resetConn struct{ net.Conn }

func (resetConn) Write([]byte) (int, error) { return 0, syscall.ECONNRESET }

// Writing the request fails, but the server has responded with 413. The caller must get that response.
func TestSendPrefersResponseToFailedWrite(t *testing.T) {
	for _, scheme := range []string{"http", "https"} {
		t.Run(scheme, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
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

// A careless server sends a body after a 204, with the header or later, which looks like a response.
// It must never reach another request, and closing that connection must fail none.
func TestSendGivesEachRequestItsOwnResponse(t *testing.T) {
	defer log.SetOutput(log.Writer())
	log.SetOutput(io.Discard) // net/http logs the surplus
	const stray = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nstray"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if len(body) > 0 {
			_, _ = w.Write(body)
			return
		}
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		if rand.N(2) == 0 {
			fmt.Fprint(conn, "HTTP/1.1 204 No Content\r\n\r\n"+stray)
		} else {
			fmt.Fprintf(conn, "HTTP/1.1 204 No Content\r\nContent-Length: %d\r\n\r\n", len(stray))
		}
		_, _ = conn.Read(make([]byte, 1)) // until the next request
		fmt.Fprint(conn, stray)
	}))
	defer server.Close()
	transport := httponce.NewTransport(&http.Transport{MaxConnsPerHost: 1}) // so that a request is always waiting
	transport.OnUnsafeReuse = func(bool) { t.Error("the server has closed no idle connection") }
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

// respondWith sends a request to a server that writes each part a moment after the previous one, and then waits.
func respondWith(t *testing.T, parts ...string) (unsafeReuse bool, err error) {
	synctest.Test(t, func(t *testing.T) {
		conn, server := net.Pipe()
		defer server.Close()
		transport := httponce.NewTransport(&http.Transport{
			DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		})
		transport.OnUnsafeReuse = func(bool) { unsafeReuse = true }
		defer transport.CloseIdleConnections()
		go func() {
			r, _ := http.NewRequest(http.MethodGet, "http://server", nil)
			_, err = transport.Send(t.Context(), r)
		}()
		_, _ = http.ReadRequest(bufio.NewReader(server))
		for _, part := range parts {
			fmt.Fprint(server, part)
			synctest.Wait()
		}
	})
	return unsafeReuse, err
}

func TestSendReportsInputOnAnIdleConnection(t *testing.T) {
	unsafeReuse, err := respondWith(t, "HTTP/1.1 204 No Content\r\n\r\n", "late")
	require.NoError(t, err)
	require.True(t, unsafeReuse)
}

func TestSendRejectsAnInvalidStatus(t *testing.T) {
	for _, status := range []string{"099", "101"} {
		_, err := respondWith(t, "HTTP/1.1 "+status+" OK\r\nContent-Length: 0\r\n\r\n")
		require.ErrorIs(t, err, httponce.ErrMaybeExecuted)
	}
}

// The bubble fails if the dial is still blocked at its end.
func TestDialEndsWithItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		r, _ := http.NewRequest(http.MethodGet, "http://server", nil)
		_, err := httponce.NewTransport(&http.Transport{DialContext: dial}).Send(ctx, r)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}
