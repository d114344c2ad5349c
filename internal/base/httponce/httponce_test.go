package httponce_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"syscall"
	"testing"
	"testing/synctest"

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

func TestSendUsesHTTP2WithTLSDialer(t *testing.T) {
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	dialer := tls.Dialer{Config: server.Client().Transport.(*http.Transport).Clone().TLSClientConfig}
	transport := httponce.NewTransport(&http.Transport{DialTLSContext: dialer.DialContext, ForceAttemptHTTP2: true})
	defer transport.CloseIdleConnections()
	response, err := transport.Send(t.Context(), &http.Request{URL: &url.URL{Scheme: "https", Host: server.Listener.Addr().String()}, Header: http.Header{}, ProtoMajor: 2})
	require.NoError(t, err)
	defer response.Body.Close()
	require.Equal(t, "HTTP/2.0", response.Proto)
}
