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
	"github.com/leasenode/leasenode/lease"
)

// Once the application is gone, guardedStore must block releases and renewals until two things are known: that the
// application has exited, and that the keys that may have crashed it are in quarantine.
func TestGateClosesAsSoonAsTheApplicationIsGone(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel() // a call that would wait fails
	g := guardedStore{in: &instance{app: startApplication(&Config{}), alive: t.Context()}}
	require.NoError(t, g.wait(ended))
	g.in.app.markGone() // the cancellation has not reached alive yet
	_, err := g.BatchRelease(ended, nil)
	require.ErrorIs(t, err, lease.ErrUnavailable)
	_, err = g.RenewSession(ended, lease.RenewSessionRequest{})
	require.ErrorIs(t, err, lease.ErrUnavailable)
	close(g.in.app.server.exited)
	for range 20 { // a select chooses at random between the exit and the canceled context
		require.Error(t, g.wait(ended), "suspects are not in quarantine yet")
	}
}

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
