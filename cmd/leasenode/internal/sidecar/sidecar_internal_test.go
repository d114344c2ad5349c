package sidecar

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// slowStore takes 8 s for a read, and accepts every release and renewal.
type slowStore struct{ ondemand.Store }

func (slowStore) Get(ctx context.Context, _ lease.GetRequest) (lease.Result, error) {
	if !await(ctx, time.After(8*time.Second)) {
		return lease.Result{}, lease.ErrUnavailable
	}
	return lease.Result{}, nil
}

func (slowStore) BatchRelease(context.Context, []lease.ReleaseRequest) ([]lease.Outcome, error) {
	return nil, nil
}

func (slowStore) RenewSession(context.Context, lease.RenewSessionRequest) (lease.SessionResult, error) {
	return lease.SessionResult{}, nil
}

func TestStartupWaitsForASlowCluster(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		p := &proxy{Config: &Config{TTL: time.Minute, Log: slog.New(slog.DiscardHandler)}, store: slowStore{}, serving: ctx}
		require.True(t, p.awaitCluster())
	})
}

func TestGateRequiresHealthToRenewAndAnExitToRelease(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel() // a call that would wait fails
	g := gate{slowStore{}, &instance{app: startApplication(&Config{}), alive: t.Context()}}
	_, err := g.RenewSession(ended, lease.RenewSessionRequest{})
	require.ErrorIs(t, err, lease.ErrUnavailable)
	_, err = g.BatchRelease(ended, nil)
	require.NoError(t, err)
	g.in.app.leave() // the cancellation has not reached alive yet
	_, err = g.BatchRelease(ended, nil)
	require.ErrorIs(t, err, lease.ErrUnavailable)
}

// After a pause, a response can arrive before any timer has canceled its request.
func TestExchangeChecksTheLeaseAfterReceiving(t *testing.T) {
	clock := leasetest.NewManualClock(time.Now())
	h, err := holder.New(leasetest.NewMemory(clock), holder.Config{Clock: clock, Renewal: holder.Manual, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	defer h.Close()
	l, err := h.Acquire(t.Context(), "k")
	require.NoError(t, err)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		clock.Advance(time.Hour)
		fmt.Fprint(w, "late")
	}))
	defer server.Close()
	app := startApplication(&Config{Upstream: server.Listener.Addr().String()})
	e := &exchange{ctx: t.Context(), in: &instance{app: app, alive: t.Context(), transport: app.transport}, route: &ondemand.Route[tenant]{Lease: l, State: &tenant{}}}
	_, err = e.RoundTrip(app.request(http.MethodGet, "/"))
	require.ErrorIs(t, err, httponce.ErrMaybeExecuted, "the header")
	body, err := io.ReadAll(e)
	require.Error(t, err)
	require.Empty(t, body)
}

// inBubble runs test with an instance whose application is app, and a lease that it holds throughout.
func inBubble(t *testing.T, app http.HandlerFunc, test func(*testing.T, *instance, *holder.Lease)) {
	bubble.Test(t, func(t *testing.T) {
		c := &Config{Upstream: "app", Callback: "/hook", TTL: time.Hour, Log: slog.New(slog.DiscardHandler)}
		clock := leasetest.NewManualClock(time.Now())
		h, err := holder.New(leasetest.NewMemory(clock), holder.Config{Clock: clock, Renewal: holder.Manual, Logger: c.Log})
		require.NoError(t, err)
		defer h.Close()
		l, err := h.Acquire(t.Context(), "k")
		require.NoError(t, err)
		server, listener := &http.Server{Handler: app}, bufconn.Listen(32<<10)
		go func() { _ = server.Serve(listener) }()
		defer server.Close()
		test(t, &instance{
			app: startApplication(c), alive: t.Context(), starts: make(chan struct{}, maxCallbacks), stops: make(chan struct{}, maxCallbacks),
			transport: newTransport(func(ctx context.Context, _, _ string) (net.Conn, error) { return listener.DialContext(ctx) }),
		}, l)
	})
}

func TestCallbacksBeyondTheLimitWait(t *testing.T) {
	inBubble(t, func(http.ResponseWriter, *http.Request) { time.Sleep(time.Minute) }, func(t *testing.T, in *instance, l *holder.Lease) {
		var all sync.WaitGroup
		began := time.Now()
		for range maxCallbacks + 1 {
			all.Go(func() {
				var key tenant
				if err := in.start(t.Context(), l, &key); err != nil {
					t.Error(err)
				}
				in.stop(&key)
			})
		}
		all.Wait()
		require.Equal(t, 3*time.Minute, time.Since(began), "the last key waits, starts and stops")
	})
}

// departedClient accepts no response.
type departedClient struct{ http.ResponseWriter }

func (departedClient) Write([]byte) (int, error) { return 0, net.ErrClosed }

func TestExchangeOutlivesItsClientWithinLimits(t *testing.T) {
	app := func(w http.ResponseWriter, r *http.Request) {
		for await(r.Context(), time.After(time.Second)) {
			if r.URL.Path == "/endless" {
				_, _ = w.Write(make([]byte, 1<<20))
			}
		}
	}
	inBubble(t, app, func(t *testing.T, in *instance, l *holder.Lease) {
		p := &proxy{Config: in.app.Config}
		p.reverse.Rewrite, p.reverse.ErrorHandler = p.rewrite, p.respondForApplication
		for _, c := range []struct {
			path         string
			leaves, ends time.Duration
		}{
			{"/hung", time.Second, 5 * time.Minute},
			{"/hung", time.Hour, time.Hour},
			{"/endless", time.Second, 17 * time.Second}, // the first 1 MiB, and 16 more
		} {
			ctx, cancel := context.WithTimeout(t.Context(), c.leaves)
			defer cancel()
			began, route := time.Now(), &ondemand.Route[tenant]{Lease: l, Context: l.Context(), State: &tenant{}}
			p.serve(departedClient{httptest.NewRecorder()}, httptest.NewRequestWithContext(ctx, http.MethodGet, c.path, nil), in, route)
			require.Equal(t, c.ends, time.Since(began), c.path)
		}
		began := time.Now()
		in.awaitUnconfirmed(l)
		require.Equal(t, time.Minute, time.Since(began), "the wait after an incomplete response")
	})
}
