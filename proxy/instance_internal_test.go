package proxy

import (
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/app"
)

// The proxy has two clocks, and the cheaper one stops during a suspend. TestClockIsBootTime, in package holder, shows
// that the holder's does not.
func TestLeaseClockCountsSuspend(t *testing.T) {
	require.IsType(t, holder.NewClock(), newSystem().leaseClock)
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
	notStarted := app.Config{Clock: p.system.clock, Go: func(func()) {}}
	p.app.Store(app.Start(notStarted, survivor.Addr().String(), Grant{}))
	_, err = p.startApplication(Grant{})
	require.ErrorContains(t, err, "must be free")
}

// An exchange depends on the key of its request, and on one that its response creates. Here one of them may no longer
// respond, but its context has not ended, as before the timer of a fence fires.
func TestExchangeChecksEachOfItsKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := lease.NewSystemClock()
		config := ondemand.Config[tenant]{Service: "s", Address: "a", Holder: holder.Config{Clock: clock}}
		replica, err := ondemand.New(leasetest.NewMemory(clock), config)
		require.NoError(t, err)
		defer func() { require.NoError(t, replica.Shutdown(t.Context())) }()
		for ended := range 2 {
			e := newExchange(nil, &request{in: new(http.Request)}, nil)
			defer e.end(nil)
			for _, key := range []string{"requested", "created"} {
				route, err := replica.Resolve(t.Context(), key)
				require.NoError(t, err)
				e.holdLocked(route)
			}
			require.NoError(t, e.gate(barriers{}))
			e.routes[ended].Done()
			require.Error(t, e.gate(barriers{}))
			require.NotPanics(t, func() { err = e.sendToApp(new(http.Request)) }, "there is no application to send to")
			require.Error(t, err)
		}
	})
}
