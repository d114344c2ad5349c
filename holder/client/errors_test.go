package client_test

import (
	"context"
	"errors"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// lastErrorOf returns the final error of seq.
func lastErrorOf[T any](seq iter.Seq2[T, error]) (last error) {
	for _, err := range seq {
		last = err
	}
	return last
}

// errorAfterFirstUpdate runs a watch until its context ends, and returns its final error. end creates a context
// that ends after a given time. On a busy machine, that can be before the first update, so it then tries a
// longer time.
func errorAfterFirstUpdate[T any](t *testing.T, end func(context.Context, time.Duration) (context.Context, context.CancelFunc), watch func(context.Context) iter.Seq2[T, error]) (last error) {
	t.Helper()
	for after := 100 * time.Millisecond; after < time.Minute; after = after * 3 / 2 {
		ctx, cancel := end(t.Context(), after)
		served := false
		for _, last = range watch(ctx) {
			served = served || last == nil
		}
		cancel()
		if served {
			return last
		}
	}
	t.Fatal("the watch received no update")
	return nil
}

// cancelAfter cancels contexts, with a cause that may be nil.
func cancelAfter(cause error) func(context.Context, time.Duration) (context.Context, context.CancelFunc) {
	return func(ctx context.Context, after time.Duration) (context.Context, context.CancelFunc) {
		ctx, cancel := context.WithCancelCause(ctx)
		timer := time.AfterFunc(after, func() { cancel(cause) })
		return ctx, func() { timer.Stop(); cancel(nil) }
	}
}

// A healthy watch that its caller cancels returns the context's error, without an error code.
func TestWatchCancellationIsNotClusterFailure(t *testing.T) {
	stopped := errors.New("stopped")
	for name, c := range map[string]struct {
		end    func(context.Context, time.Duration) (context.Context, context.CancelFunc)
		is     []error
		reason string
	}{
		"deadline":  {context.WithTimeout, []error{context.DeadlineExceeded}, "context deadline exceeded"},
		"cancelled": {cancelAfter(nil), []error{context.Canceled}, "context canceled"},
		"cause":     {cancelAfter(stopped), []error{context.Canceled, stopped}, "stopped"},
	} {
		_, client := startWatchNodes(t, func(req lease.WatchRequest, send func(lease.WatchUpdate)) error {
			send(lease.WatchUpdate{Synced: req.Sync, Position: positionAt(5)})
			return nil
		})
		watched := errorAfterFirstUpdate(t, c.end, func(ctx context.Context) iter.Seq2[lease.WatchUpdate, error] {
			return client.Watch(ctx, lease.WatchRequest{Key: "k"})
		})
		observed := errorAfterFirstUpdate(t, c.end, func(ctx context.Context) iter.Seq2[lease.Result, error] { return client.Observe(ctx, "k") })
		for subject, err := range map[string]error{`watch "k"`: watched, `observe "k"`: observed} {
			if want := subject + ": context done: " + c.reason; err == nil || err.Error() != want {
				t.Errorf("%s: got %v, want %s", name, err, want)
			}
			for _, is := range c.is {
				if !errors.Is(err, is) {
					t.Errorf("%s: error = %v, want it to wrap %v", name, err, is)
				}
			}
			if lease.CodeOf(err) != "" {
				t.Errorf("%s: CodeOf(%v) = %s, want no code", name, err, lease.CodeOf(err))
			}
		}
	}
}

// An error gives the operation and the endpoint, then the outcome, then the cause.
func TestTransportErrorFormat(t *testing.T) {
	t.Parallel()
	const addr = closedAddr
	c, err := client.Dial([]string{addr}, rarelyHedge())
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	const cause = " (connection refused); gave up: context deadline exceeded"
	for text, call := range map[string]func(context.Context) error{
		`renew "k" at ` + addr + ": unavailable: not applied, safe to retry" + cause: func(ctx context.Context) error {
			_, err := c.Renew(ctx, lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Second})
			return err
		},
		`get "k" at ` + addr + ": unavailable, retry" + cause: func(ctx context.Context) error {
			_, err := c.Get(ctx, lease.GetRequest{Key: "k"})
			return err
		},
		`get "k": no response from any endpoint, last tried ` + addr + ": unavailable, retry" + cause: func(ctx context.Context) error {
			_, err := c.Get(ctx, lease.GetRequest{Key: "k", Consistency: lease.Stale})
			return err
		},
		"status: no response from any endpoint, last tried " + addr + ": unavailable, retry" + cause: func(ctx context.Context) error {
			_, err := c.Status(ctx)
			return err
		},
		`watch prefix "k" at ` + addr + ": unavailable, retry" + cause: func(ctx context.Context) error {
			return lastErrorOf(c.Watch(ctx, lease.WatchRequest{Prefix: "k"}))
		},
		`observe "k" at ` + addr + ": unavailable, retry" + cause: func(ctx context.Context) error {
			return lastErrorOf(c.Observe(ctx, "k"))
		},
	} {
		var err error
		// On a busy machine, the deadline may pass before the connection is refused.
		if !polltest.Until(long, func() bool {
			err = call(timeoutContext(t, 200*time.Millisecond))
			return err != nil && err.Error() == text
		}) {
			t.Errorf("got  %v\nwant %s", err, text)
		}
		if !errors.Is(err, lease.ErrUnavailable) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want ErrUnavailable and DeadlineExceeded", err)
		}
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := lastErrorOf(c.Watch(canceled, lease.WatchRequest{})); err == nil || err.Error() != "watch all keys: no node responded; gave up: context canceled" || !errors.Is(err, lease.ErrUnavailable) {
		t.Errorf("Watch with a canceled context = %v, want ErrUnavailable because no node responded", err)
	}
}
