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

// When an application fails, its keys must not move to another replica too early. So the proxy's cluster client,
// guardedStore, blocks releases and renewals. It unblocks them only when the process has exited, and the proxy has
// marked ("quarantined") the keys that may have crashed it.
func TestGateClosesAsSoonAsTheApplicationIsGone(t *testing.T) {
	// With a canceled context, a call fails instead of blocking.
	canceled, cancel := context.WithCancel(t.Context())
	cancel()

	// While the application runs, calls pass.
	inst := &instance{app: startApplication(&Config{}), alive: t.Context()}
	store := guardedStore{in: inst}
	require.NoError(t, store.wait(canceled))

	// The application is gone. That normally cancels inst.alive a moment later, but calls must already block.
	inst.app.markGone()
	_, err := store.BatchRelease(canceled, nil)
	require.ErrorIs(t, err, lease.ErrUnavailable)
	_, err = store.RenewSession(canceled, lease.RenewSessionRequest{})
	require.ErrorIs(t, err, lease.ErrUnavailable)

	// The process has exited, but no keys are marked yet, so calls still block.
	close(inst.app.server.exited)
	for range 20 { // a select chooses at random between the exit and the canceled context
		require.Error(t, store.wait(canceled), "suspects are not in quarantine yet")
	}
}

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
