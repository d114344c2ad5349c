package proxy

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// The proxy gives up on a request, and the application responds only afterward. That response must still count as
// proof that the application has not hung.
func TestResponseToAnAbandonedRequestIsASignOfLife(t *testing.T) {
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		leave()
		<-r.Context().Done() // the application learns that the client has left
	}))
	defer server.Close()
	app := startApplication(&Config{Upstream: server.Listener.Addr().String(), HangTimeout: time.Minute, system: newSystem()})
	_, err := app.send(ctx, app.upstream, app.newRequest(http.MethodGet, "/"))
	require.ErrorIs(t, err, context.Canceled)
	polltest.Eventually(t, time.Minute, "the response is noticed", app.vitals.responded.Load)
	require.NoError(t, app.stop())
}

// The proxy chooses the application's port above those that Linux assigns automatically, so that another process is
// unlikely to take the port before the application has started.
func TestUpstreamPortIsNotAnEphemeralOne(t *testing.T) {
	c := &Config{system: newSystem()}
	for range 2 { // the second finds its first choice taken
		listener, err := c.listenUpstream()
		require.NoError(t, err)
		defer listener.Close()
		const lastEphemeralPort = 60999 // Linux's default
		require.Greater(t, listener.Addr().(*net.TCPAddr).Port, lastEphemeralPort)
	}
}
