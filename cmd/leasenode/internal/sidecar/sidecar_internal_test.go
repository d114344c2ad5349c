package sidecar

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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
