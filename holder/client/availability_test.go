package client_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// logBuffer is a log that can be read while it is written.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func logTo(b *logBuffer) *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

// says holds that the log has that many lines with the words.
func says(t *testing.T, log *logBuffer, times int, words string) {
	t.Helper()
	synctest.Wait() // for queued records
	if got := strings.Count(log.String(), words); got != times {
		t.Errorf("the log says %d times %q, want %d:\n%s", got, words, times, log)
	}
}

const complaint = "level=WARN msg=\"the cluster is unavailable: no node responds, or there is no leader"

const aName = "n1.invalid:7201"

// onRoad runs test in a bubble, with a client of a node that is reached while open is
// true, and refuses connections otherwise.
func onRoad(t *testing.T, test func(t *testing.T, c *client.Client, open *atomic.Bool), options ...client.Option) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		var open atomic.Bool
		road := bufconn.Listen(1 << 16)
		b := &backend{id: "n1", store: leasetest.NewMemory(lease.NewSystemClock())}
		b.leader.ID, b.leader.APIAddr = "n1", aName
		server := grpc.NewServer(grpc.UnaryInterceptor(b.intercept), grpc.WaitForHandlers(true))
		leasepb.RegisterLeaseServiceServer(server, b)
		served := make(chan struct{})
		go func() { defer close(served); _ = server.Serve(road) }()
		defer func() { server.Stop(); <-served }()
		c, err := client.Dial([]string{aName}, append(options, client.WithDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			if !open.Load() {
				return nil, errors.New("connection refused")
			}
			return road.DialContext(ctx)
		}))...)
		succeed(t, "dial", err)
		defer func() { _ = c.Close() }()
		test(t, c, &open)
	})
}

func TestAHolderThatNobodyAnswersSaysSo(t *testing.T) {
	var log logBuffer
	onRoad(t, func(t *testing.T, c *client.Client, open *atomic.Bool) {
		h := newHolder(t, c, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock(), Logger: logTo(&log)})
		ended := make(chan error)
		go func() {
			ended <- h.Run(t.Context(), aKey, func(context.Context, *holder.Lease) error { return nil })
		}()
		time.Sleep(4 * time.Second)
		says(t, &log, 0, complaint)
		time.Sleep(3 * time.Second)
		says(t, &log, 1, complaint)
		says(t, &log, 1, "endpoints="+aName)
		says(t, &log, 1, " at "+aName+": unavailable")
		says(t, &log, 1, "connection refused")
		if failed := h.Stats().Failed; failed < 5 {
			t.Errorf("%d tries failed", failed)
		}
		time.Sleep(53 * time.Second)
		says(t, &log, 4, complaint) // after 5, 10, 20 and 40 s
		open.Store(true)
		succeed(t, "run", <-ended)
		says(t, &log, 1, "the cluster is available again\" after=1m")
		h.Close()
	})
}

// The end of a wait that no node has answered says where it asked, and why that failed.
func TestAWaitWithoutAnAnswerEndsWithTheReason(t *testing.T) {
	const text = `acquire "` + aKey + `" at ` + aName + ": unavailable: not applied, safe to retry ("
	for name, cancelled := range map[string]bool{"a deadline": false, "a cancellation": true} {
		onRoad(t, func(t *testing.T, c *client.Client, _ *atomic.Bool) {
			h := newHolder(t, c, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()})
			defer h.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 7*time.Second)
			defer cancel()
			if cancelled {
				time.AfterFunc(6*time.Second, cancel)
			}
			err := h.Run(ctx, aKey, func(context.Context, *holder.Lease) error { return nil })
			wantCode(t, name, err, lease.CodeUnavailable)
			if !strings.HasPrefix(err.Error(), "run: "+text) || !strings.Contains(err.Error(), "connection refused") || !errors.Is(err, ctx.Err()) {
				t.Errorf("%s: %v", name, err)
			}
			if n := strings.Count(err.Error(), "gave up"); n != 1 {
				t.Errorf("%s: it is given up %d times: %v", name, n, err)
			}
		})
	}
}

func TestAWatchThatNobodyAnswersIsToldOf(t *testing.T) {
	var log logBuffer
	onRoad(t, func(t *testing.T, c *client.Client, _ *atomic.Bool) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for range c.Observe(ctx, aKey) {
		}
		synctest.Wait()
		if n := strings.Count(log.String(), complaint); n < 3 || n > 4 || strings.Count(log.String(), "endpoints="+aName) != n {
			t.Errorf("the log says it %d times:\n%s", n, &log)
		}
	}, client.WithLogger(logTo(&log)))
}

func TestBlockedLoggerDoesNotDelayCalls(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c, err := client.Dial([]string{aName}, client.WithLogger(slog.New(logtest.Blocked(t.Context()))),
			client.WithDialer(func(context.Context, string) (net.Conn, error) { return nil, errors.New("connection refused") }))
		succeed(t, "dial", err)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		returned := make(chan error, 1)
		go func() {
			_, err := c.Get(ctx, lease.GetRequest{Key: aKey})
			returned <- err
		}()
		select {
		case err := <-returned:
			wantCode(t, "get", err, lease.CodeUnavailable)
		case <-time.After(21 * time.Second):
			t.Error("the call outlasts its context")
		}
		succeed(t, "close", c.Close())
	})
}
