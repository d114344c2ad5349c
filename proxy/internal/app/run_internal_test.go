package app

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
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
	c := Config{HangTimeout: time.Hour, MaxAbandoned: 1, Dial: Dial, Clock: lease.NewSystemClock()}
	app := newRun(c, server.Listener.Addr().String())
	_, err := app.send(ctx, app.upstream, app.newRequest(http.MethodGet, "/"))
	require.ErrorIs(t, err, context.Canceled)
	polltest.Eventually(t, polltest.Limit(), "the response is noticed", app.vitals.responded.Load)
	app.awaitAbandoned()
}

// applicationThatDials returns a run whose connections all have the result err.
func applicationThatDials(err error) *Run {
	dial := func(context.Context, string, string) (net.Conn, error) {
		conn, _ := net.Pipe()
		return conn, err
	}
	c := Config{HangTimeout: time.Hour, Log: slog.New(slog.DiscardHandler), Dial: dial, Clock: lease.NewSystemClock()}
	return newRun(c, "app:80")
}

// The keys are released after a confirmed exit, so that takes both proofs: no process, and a closed port.
func TestExitIsConfirmedOnlyWithProof(t *testing.T) {
	gone := &Server{haveExited: func() bool { return true }}
	for name, test := range map[string]struct {
		server  *Server
		dialErr error
		exited  bool
	}{
		"gone":                  {gone, syscall.ECONNREFUSED, true},
		"never healthy":         {nil, syscall.ECONNREFUSED, true},
		"still saving":          {&Server{haveExited: func() bool { return false }}, syscall.ECONNREFUSED, false},
		"outside the command":   {&Server{}, syscall.ECONNREFUSED, false},
		"port is open":          {gone, nil, false},
		"port is open, unknown": {nil, nil, false},
		"port is silent":        {gone, context.DeadlineExceeded, false},
	} {
		a := applicationThatDials(test.dialErr)
		a.server.Store(test.server)
		require.Equal(t, test.exited, a.confirmExit(), name)
	}
}

// Whatever listens after a server has ended does not have that server's keys.
func TestServerThatHasEndedGetsNoConnection(t *testing.T) {
	s := &Server{app: applicationThatDials(nil)}
	s.alive, s.end = context.WithCancelCause(t.Context())
	s.end(ErrHung)
	_, err := s.dial(t.Context(), "tcp", "app:80")
	require.ErrorIs(t, err, ErrHung)
}
