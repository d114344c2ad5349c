package client_test

import (
	"context"
	"errors"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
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

// endAfterFunc derives a context that ends after a given time, as [context.WithTimeout] does.
type endAfterFunc func(context.Context, time.Duration) (context.Context, context.CancelFunc)

// errorAfterFirstUpdate runs a watch until its context ends, and returns its final error. On a busy machine, the
// context can end before the first update, so it then tries a longer time.
func errorAfterFirstUpdate[T any](
	t *testing.T, end endAfterFunc, watch func(context.Context) iter.Seq2[T, error],
) (last error) {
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
func cancelAfter(cause error) endAfterFunc {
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
		end    endAfterFunc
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
		observed := errorAfterFirstUpdate(t, c.end, func(ctx context.Context) iter.Seq2[lease.Result, error] {
			return client.Observe(ctx, "k")
		})
		for subject, err := range map[string]error{`watch "k"`: watched, `observe "k"`: observed} {
			assert.EqualError(t, err, subject+": context done: "+c.reason, name)
			for _, wrapped := range c.is {
				assert.ErrorIs(t, err, wrapped, name)
			}
			assert.Empty(t, lease.CodeOf(err), "%s: code of %v", name, err)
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
	for _, tc := range []struct {
		call func(context.Context) error
		want string
	}{
		{
			call: func(ctx context.Context) error {
				_, err := c.Renew(ctx, lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Second})
				return err
			},
			want: `renew "k" at ` + addr + ": unavailable: not applied, safe to retry" + cause,
		},
		{
			call: func(ctx context.Context) error {
				_, err := c.Get(ctx, lease.GetRequest{Key: "k"})
				return err
			},
			want: `get "k" at ` + addr + ": unavailable, retry" + cause,
		},
		{
			call: func(ctx context.Context) error {
				_, err := c.Get(ctx, lease.GetRequest{Key: "k", Consistency: lease.Stale})
				return err
			},
			want: `get "k": no response from any endpoint, last tried ` + addr + ": unavailable, retry" + cause,
		},
		{
			call: func(ctx context.Context) error {
				_, err := c.Status(ctx)
				return err
			},
			want: "status: no response from any endpoint, last tried " + addr + ": unavailable, retry" + cause,
		},
		{
			call: func(ctx context.Context) error {
				return lastErrorOf(c.Watch(ctx, lease.WatchRequest{Prefix: "k"}))
			},
			want: `watch prefix "k" at ` + addr + ": unavailable, retry" + cause,
		},
		{
			call: func(ctx context.Context) error {
				return lastErrorOf(c.Observe(ctx, "k"))
			},
			want: `observe "k" at ` + addr + ": unavailable, retry" + cause,
		},
	} {
		var err error
		// On a busy machine, the deadline may pass before the connection is refused.
		if !polltest.Until(polltest.Limit(), func() bool {
			err = tc.call(timeoutContext(t, 200*time.Millisecond))
			return err != nil && err.Error() == tc.want
		}) {
			t.Errorf("got  %v\nwant %s", err, tc.want)
		}
		if !errors.Is(err, lease.ErrUnavailable) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want ErrUnavailable and DeadlineExceeded", err)
		}
	}

	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	err = lastErrorOf(c.Watch(canceled, lease.WatchRequest{}))
	assert.EqualError(t, err, "watch all keys: no node responded; gave up: context canceled")
	assert.ErrorIs(t, err, lease.ErrUnavailable)
}
