package holder_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestLocalWaitersQueueInOrder(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		_, err := w.memory.Acquire(t.Context(), lease.AcquireRequest{Key: aKey, Owner: "other", TTL: time.Minute})
		succeed(t, "acquire", err)
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: 10 * time.Millisecond})
		h := w.holder("a", lease.NewSystemClock())
		var joined sync.WaitGroup
		for i := range uint64(50) {
			joined.Go(func() {
				want(t, "run", h.Run(t.Context(), aKey, func(_ context.Context, l *holder.Lease) error {
					want(t, "epoch", l.Epoch(), i+2)
					return nil
				}), nil)
			})
			time.Sleep(time.Millisecond)
		}
		var seen lease.HeldError
		_, err = h.Await(timeout(t, time.Second), aKey, holder.WithWaitObserver(func(held lease.HeldError) { seen = held }))
		wantCode(t, "the last waiter", err, lease.CodeHeld)
		want(t, "observed owner", seen.Record.Owner, "other")
		want(t, "observed position", seen.QueuePosition, 51)
		want(t, "concurrent requests", w.faulty.MaxInFlight(), 1)
		joined.Wait()
	})
}

func TestLocalWaitersProgressWhileMostTimeOut(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		_, err := w.memory.Acquire(t.Context(), lease.AcquireRequest{Key: aKey, Owner: "other", TTL: time.Second})
		succeed(t, "acquire", err)
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: 30 * time.Millisecond})
		h := w.holder("a", lease.NewSystemClock())
		var joined sync.WaitGroup
		for range 150 {
			joined.Go(func() { _, _ = h.Await(timeout(t, 500*time.Millisecond), aKey) })
			time.Sleep(10 * time.Millisecond)
		}
		want(t, "grants", h.Stats().Acquired, 1)
		joined.Wait()
	})
}
