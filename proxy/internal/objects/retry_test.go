package objects_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy/internal/objects"
)

var errFailed = errors.New("failed")

// behavior is what the store does with the attempt that has the given number, counted from 0.
type behavior func(ctx context.Context, number int, progress func()) error

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func hang(ctx context.Context, _ int, _ func()) error { return pause(ctx, 24*time.Hour) }

func TestRetryFollowsOnePolicy(t *testing.T) {
	for name, test := range map[string]struct {
		size     int64
		store    behavior
		attempts []float64 // when each begins, in seconds
		end      float64
		err      error
	}{
		"one attempt hangs": {
			store: func(ctx context.Context, number int, _ func()) error {
				return pause(ctx, time.Duration(1-number)*time.Hour)
			},
			attempts: []float64{0, 2}, end: 2,
		},
		"all hang": {store: hang, attempts: []float64{0, 2, 6, 14}, end: 30, err: objects.ErrUnavailable},
		"slow store": {
			store:    func(ctx context.Context, _ int, _ func()) error { return pause(ctx, 25*time.Second) },
			attempts: []float64{0, 2, 6, 14}, end: 25,
		},
		"large upload to a slow store": {
			size:     16 << 20,
			store:    func(ctx context.Context, _ int, _ func()) error { return pause(ctx, 25*time.Second) },
			attempts: []float64{0, 10}, end: 25,
		},
		"long transfer": {
			store: func(ctx context.Context, _ int, progress func()) error {
				for range 1000 {
					time.Sleep(time.Second)
					progress()
				}
				return ctx.Err()
			},
			attempts: []float64{0}, end: 1000,
		},
		"long transfer that begins late, and whose repetition fails": {
			store: func(ctx context.Context, number int, progress func()) error {
				if number > 0 {
					time.Sleep(1500 * time.Millisecond)
					return errFailed
				}
				for range 100 {
					time.Sleep(3 * time.Second)
					progress()
				}
				return ctx.Err()
			},
			attempts: []float64{0, 2}, end: 300,
		},
		"temporary errors": {
			store: func(_ context.Context, number int, _ func()) error {
				return map[bool]error{true: errFailed}[number < 7]
			},
			attempts: []float64{0, .05, .15, .35, .75, 1.55, 2.55, 3.55}, end: 3.55,
		},
		"permanent error": {
			store:    func(context.Context, int, func()) error { return objects.Permanent(errFailed) },
			attempts: []float64{0}, err: errFailed,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mu sync.Mutex
				var attempts []float64
				began := time.Now()
				ctx := objects.WithRetryLimit(t.Context(), 30*time.Second)
				_, err := objects.Retry(ctx, test.size, func(ctx context.Context, progress func()) (any, error) {
					mu.Lock()
					number := len(attempts)
					attempts = append(attempts, time.Since(began).Seconds())
					mu.Unlock()
					return nil, test.store(ctx, number, progress)
				})
				require.ErrorIs(t, err, test.err)
				require.InDeltaSlice(t, test.attempts, attempts, 1e-6)
				require.InDelta(t, test.end, time.Since(began).Seconds(), 1e-6)
			})
		})
	}
}

func TestRetryKeepsFewAttemptsInALongOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		running := make(chan struct{}, 10)
		_, err := objects.Retry(ctx, 0, func(ctx context.Context, _ func()) (any, error) {
			running <- struct{}{}
			defer func() { <-running }()
			if len(running) == cap(running) {
				t.Error("attempts pile up")
			}
			return nil, hang(ctx, 0, nil)
		})
		require.ErrorIs(t, err, objects.ErrUnavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}
