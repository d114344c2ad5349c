//go:build unix

package httponce_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const noContent = "HTTP/1.1 204 No Content\r\n\r\n"

// lateReader reads one response for each request, and only after that request, as a starved goroutine may.
type lateReader struct {
	*net.TCPConn
	requested chan struct{}
}

func (c lateReader) Write(p []byte) (int, error) {
	wakeup.Signal(c.requested)
	return c.TCPConn.Write(p)
}

func (c lateReader) Read(p []byte) (int, error) {
	<-c.requested
	return c.TCPConn.Read(p[:len(noContent)])
}

func TestSendFindsSurplusInputInTheSocket(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, noContent+"HTTP/1.1 304 Surplus\r\n\r\n")
		_, _ = io.Copy(io.Discard, conn)
	}))
	defer server.Close()
	transport := httponce.NewTransport(&http.Transport{
		DialContext: func(_ context.Context, network, address string) (net.Conn, error) {
			conn, err := net.Dial(network, address)
			tcp, _ := conn.(*net.TCPConn)
			return lateReader{tcp, make(chan struct{}, 1)}, err
		},
	})
	transport.OnUnsafeReuse = func(bool) {}
	for range 2 {
		r, _ := http.NewRequest(http.MethodGet, server.URL, nil)
		response, err := transport.Send(t.Context(), r)
		require.NoError(t, err)
		require.Equal(t, http.StatusNoContent, response.StatusCode)
	}
}
