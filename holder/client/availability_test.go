package client_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func logTo(b *logtest.Buffer) *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

// wantLogged checks how many times words occur in the log.
func wantLogged(t *testing.T, log *logtest.Buffer, times int, words string) {
	t.Helper()
	synctest.Wait() // for queued records
	if got := strings.Count(log.String(), words); got != times {
		t.Errorf("log has %d occurrences of %q, want %d:\n%s", got, words, times, log)
	}
}

const outageWarning = "level=WARN msg=\"the cluster seems unavailable; check its nodes, the network, and whether this process is short of CPU"

const testAddr = "n1.invalid:7201"

// withGatedNode runs test in a bubble, with a client of a node that accepts connections only while
// open is true.
func withGatedNode(t *testing.T, test func(t *testing.T, c *client.Client, open *atomic.Bool), options ...client.Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		var open atomic.Bool
		listener := bufconn.Listen(1 << 16)
		b := &backend{id: "n1", store: leasetest.NewMemory(lease.NewSystemClock())}
		b.leader.ID = "n1"
		b.leader.APIAddr = testAddr
		server := grpc.NewServer(grpc.UnaryInterceptor(b.intercept), grpc.WaitForHandlers(true))
		leasepb.RegisterLeaseServiceServer(server, b)
		served := make(chan struct{})
		go func() { defer close(served); _ = server.Serve(listener) }()
		defer func() { server.Stop(); <-served }()
		c, err := client.Dial([]string{testAddr}, append(options, client.WithDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			if !open.Load() {
				return nil, errors.New("connection refused")
			}
			return listener.DialContext(ctx)
		}))...)
		require.NoError(t, err, "dial")
		defer func() { _ = c.Close() }()
		test(t, c, &open)
	})
}

// A warning comes with the first failed attempt after 5 s, and then after twice the time of the previous warning. The
// budget grants a token at least every 1.3 s, and a dial may take every other one. So the warnings come within 5 to
// 7.6 s, 10 to 17.8 s, 20 to 38.2 s, and 40 to 79 s.
func TestHolderLogsUnreachableCluster(t *testing.T) {
	var log logtest.Buffer
	withGatedNode(t, func(t *testing.T, c *client.Client, open *atomic.Bool) {
		h := newHolder(t, c, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock(), Logger: logTo(&log)})
		ended := make(chan error)
		go func() {
			ended <- h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error { return nil })
		}()
		began := time.Now()
		for warnings := range 5 {
			earliestNext := began.Add(5 * time.Second << warnings)
			time.Sleep(time.Until(earliestNext) - time.Millisecond)
			for _, words := range []string{outageWarning, "endpoints=" + testAddr, " at " + testAddr + ": unavailable", "connection refused"} {
				wantLogged(t, &log, warnings, words)
			}
		}
		if failed := h.Stats().Failed; failed < 5 {
			t.Errorf("Stats().Failed = %d, want at least 5", failed)
		}
		open.Store(true)
		require.NoError(t, <-ended, "run")
		wantLogged(t, &log, 1, "the cluster is available again\" after=1m")
		h.Close()
	})
}

func TestWaitErrorNamesEndpointAndCause(t *testing.T) {
	const text = `acquire "` + testKey + `" at ` + testAddr + ": unavailable: not applied, safe to retry ("
	for name, cancelled := range map[string]bool{"a deadline": false, "a cancellation": true} {
		withGatedNode(t, func(t *testing.T, c *client.Client, _ *atomic.Bool) {
			h := newHolder(t, c, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()})
			defer h.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 7*time.Second)
			defer cancel()
			if cancelled {
				time.AfterFunc(6*time.Second, cancel)
			}
			err := h.Run(ctx, testKey, func(context.Context, *holder.Lease) error { return nil })
			wantCode(t, name, err, lease.CodeUnavailable)
			if !strings.HasPrefix(err.Error(), "run: "+text) || !strings.Contains(err.Error(), "connection refused") || !errors.Is(err, ctx.Err()) {
				t.Errorf("%s: Run = %v, want the endpoint, the connection error and the context's error", name, err)
			}
			if n := strings.Count(err.Error(), "gave up"); n != 1 {
				t.Errorf("%s: error has %d occurrences of \"gave up\", want 1: %v", name, n, err)
			}
		})
	}
}

func TestWatchLogsUnreachableCluster(t *testing.T) {
	var log logtest.Buffer
	withGatedNode(t, func(t *testing.T, c *client.Client, _ *atomic.Bool) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for range c.Observe(ctx, testKey) {
		}
		synctest.Wait()
		if n := strings.Count(log.String(), outageWarning); n < 3 || n > 4 || strings.Count(log.String(), "endpoints="+testAddr) != n {
			t.Errorf("log has %d warnings, want 3 or 4 that name the endpoint:\n%s", n, &log)
		}
	}, client.WithLogger(logTo(&log)))
}

func TestBlockedLoggerDoesNotDelayCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, err := client.Dial([]string{testAddr}, client.WithLogger(slog.New(logtest.Blocked(t.Context()))),
			client.WithDialer(func(context.Context, string) (net.Conn, error) { return nil, errors.New("connection refused") }))
		require.NoError(t, err, "dial")
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		returned := make(chan error, 1)
		go func() {
			_, err := c.Get(ctx, lease.GetRequest{Key: testKey})
			returned <- err
		}()
		select {
		case err := <-returned:
			wantCode(t, "get", err, lease.CodeUnavailable)
		case <-time.After(21 * time.Second):
			t.Error("the call outlasts its context")
		}
		require.NoError(t, c.Close())
	})
}
