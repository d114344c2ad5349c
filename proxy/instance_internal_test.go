package proxy

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// The proxy has two clocks, and the cheaper one stops during a suspend. TestClockIsBootTime, in package holder, shows
// that the holder's does not.
func TestLeaseClockCountsSuspend(t *testing.T) {
	require.IsType(t, holder.NewClock(), newSystem().leaseClock)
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
	p := &proxy{Config: &Config{HangTimeout: time.Minute, system: newSystem()}, limits: connlimit.Proxy{Abandoned: 1}}
	app := p.newApplication(server.Listener.Addr().String())
	_, err := app.send(ctx, app.upstream, app.newRequest(http.MethodGet, "/"))
	require.ErrorIs(t, err, context.Canceled)
	polltest.Eventually(t, time.Minute, "the response is noticed", app.vitals.responded.Load)
	app.awaitAbandoned()
}

// The proxy chooses the application's port above those that Linux assigns automatically, so that another process is
// unlikely to take the port before the application has started.
func TestUpstreamPortIsNotAnEphemeralOne(t *testing.T) {
	c := &Config{system: newSystem()}
	for range 2 { // the second finds its first choice taken
		listener, err := c.listenUpstream("")
		require.NoError(t, err)
		defer listener.Close()
		const lastEphemeralPort = 60999 // Linux's default
		require.Greater(t, listener.Addr().(*net.TCPAddr).Port, lastEphemeralPort)
	}
}

func TestProxyWithTLSForwardsOnlyOverTLS(t *testing.T) {
	c := &Config{TLS: tlsfiles.Files{Cert: "cert", Key: "key"}}
	_, err := c.parseAddress("https://peer:80")
	require.NoError(t, err)
	_, err = c.parseAddress("http://peer:80")
	require.Error(t, err)
}

type countedBody struct {
	io.Reader
	closes int
}

func (b *countedBody) Close() error {
	b.closes++
	return nil
}

// Each close of an HTTP/2 body credits its unread bytes to the connection. After 2 GiB too many, net/http panics.
func TestExchangeClosesItsResponseOnce(t *testing.T) {
	var body countedBody
	e := newExchange(nil, &request{in: new(http.Request)}, nil)
	e.appResponse = &http.Response{ContentLength: -1, Body: &body}
	response, err := e.gateResponse()
	require.NoError(t, err)
	e.end(ondemand.ErrStopping)
	require.NoError(t, response.Body.Close())
	e.end(nil)
	require.Equal(t, 1, body.closes)
}

// A server outside the command can survive it. With a new port for each run, the copies would multiply.
func TestRunDoesNotAvoidThePortOfAServerThatMayHaveSurvived(t *testing.T) {
	p := &proxy{Config: &Config{Command: func(Process) error { return nil }, system: newSystem()}}
	survivor, err := p.listenUpstream("")
	require.NoError(t, err)
	defer survivor.Close()
	p.app.Store(p.newApplication(survivor.Addr().String()))
	_, err = p.startApplication(Grant{})
	require.ErrorContains(t, err, "must be free")
}
