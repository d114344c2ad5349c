package holder_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// Another owner holds the key at epoch 1. Fifty goroutines queue for it, and must get epochs 2 to 51 in order.
// A further waiter sees itself at position 51.
func TestLocalWaitersQueueInOrder(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		_, err := w.memory.Acquire(t.Context(), lease.AcquireRequest{Key: testKey, Owner: "other", TTL: time.Minute})
		require.NoError(t, err, "acquire")
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: 10 * time.Millisecond})
		h := w.holder("a", lease.NewSystemClock())
		var wg sync.WaitGroup
		for i := range uint64(50) {
			wg.Go(func() {
				assert.NoError(t, h.Run(t.Context(), testKey, func(_ context.Context, l *holder.Lease) error {
					assert.Equal(t, i+2, l.Epoch(), "epoch")
					return nil
				}), "run")
			})
			time.Sleep(time.Millisecond)
		}
		var seen lease.HeldError
		_, err = h.Await(timeout(t, time.Second), testKey, holder.WithWaitObserver(func(held lease.HeldError) { seen = held }))
		wantCode(t, "the last waiter", err, lease.CodeHeld)
		assert.Equal(t, "other", seen.Record.Owner, "observed owner")
		assert.EqualValues(t, 51, seen.QueuePosition, "observed position")
		assert.EqualValues(t, 1, w.faulty.MaxInFlight(), "concurrent requests")
		wg.Wait()
	})
}

// A waiter arrives every 10 ms, and a request takes 30 ms. If each waiter got its turn only when the previous
// one timed out, it would have 10 ms left, and none would get the key when it becomes free.
func TestLocalWaitersProgressWhileMostTimeOut(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		_, err := w.memory.Acquire(t.Context(), lease.AcquireRequest{Key: testKey, Owner: "other", TTL: time.Second})
		require.NoError(t, err, "acquire")
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: 30 * time.Millisecond})
		h := w.holder("a", lease.NewSystemClock())
		var wg sync.WaitGroup
		for range 150 {
			wg.Go(func() { _, _ = h.Await(timeout(t, 500*time.Millisecond), testKey) })
			time.Sleep(10 * time.Millisecond)
		}
		assert.EqualValues(t, 1, h.Stats().Acquired, "grants")
		wg.Wait()
	})
}
