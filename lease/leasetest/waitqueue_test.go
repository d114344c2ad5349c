package leasetest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// countdownContext is canceled just after a given number of calls of Err.
type countdownContext struct {
	context.Context
	cancel context.CancelFunc
	calls  int
}

func (c *countdownContext) Err() error {
	err := c.Context.Err()
	c.calls--
	if c.calls == 0 {
		c.cancel()
	}
	return err
}

// A waiter's context is canceled right after the store's first check of it, then after the second, and so on. Whenever
// that happens, the waiter must leave the queue, so the next waiter finds itself at position 1.
func TestMemoryCanceledWaiterLeavesQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for calls := 1; calls <= 6; calls++ {
			store := leasetest.NewMemory(newClock())
			acquire(t, store, "k")
			req := lease.AcquireRequest{Key: "k", Owner: "canceled", TTL: time.Minute, Wait: 2 * time.Second}
			ctx, cancel := context.WithCancel(t.Context())
			_, err := store.Acquire(&countdownContext{Context: ctx, cancel: cancel, calls: calls}, req)
			require.ErrorIs(t, err, context.Canceled)

			req.Owner = "next"
			_, err = store.Acquire(t.Context(), req)
			var held *lease.HeldError
			require.ErrorAs(t, err, &held)
			require.Equal(t, 1, held.QueuePosition, "canceled after %d calls of Err", calls)
		}
	})
}
