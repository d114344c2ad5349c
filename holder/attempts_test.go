package holder_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// A store reports in Result.SentAt when it sent the request that succeeded, and the holder counts the lease from then.
// These tests cover stores that report that time wrongly or not at all. window is the TTL less the margin.

// noSentAtStore does not report Result.SentAt.
type noSentAtStore struct{ lease.Store }

func (s noSentAtStore) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	req.Clock = nil
	return s.Store.Acquire(ctx, req)
}

func (s noSentAtStore) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	req.Clock = nil
	return s.Store.Renew(ctx, req)
}

// futureSentAtStore reports a SentAt one hour in the future.
type futureSentAtStore struct{ lease.Store }

func (s futureSentAtStore) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Store.Acquire(ctx, req)
	result.SentAt = req.Clock.Monotonic() + time.Hour
	return result, err
}

// A SentAt in the future must not lengthen the lease.
func TestFutureSentAtIsIgnored(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		h := newHolder(t, futureSentAtStore{w.memory}, holder.Config{Owner: "r1", TTL: ttl, Margin: margin, Clock: w.replicaClock()})
		assert.Equal(t, window, acquire(t, h, testKey).Remaining(), "remaining")
	})
}

// Without SentAt, the holder must count a lease from the start of its call. It waits a minute for each of two keys:
//
//   - The first key is granted at epoch 2, but a minute is longer than the TTL. The holder releases that useless grant,
//     and acquires epoch 3. From then on, it waits in short calls.
//   - The second key is therefore usable at once, at epoch 2.
func TestAwaitShortensWaitsWithoutSentAt(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := newHolder(t, noSentAtStore{w.memory}, holder.Config{Owner: "r2", TTL: ttl, Margin: margin, Clock: lease.NewSystemClock()})
		other := w.holder("r1", lease.NewSystemClock())
		for _, c := range []struct {
			key   string
			epoch uint64
		}{{testKey, 3}, {"another", 2}} {
			first := acquire(t, other, c.key)
			time.AfterFunc(time.Minute, func() { _ = first.Release(context.Background()) })
			l, err := h.Await(t.Context(), c.key)
			require.NoError(t, err, "await")
			assert.Equal(t, c.epoch, l.Epoch(), "epoch")
			if left := l.Remaining(); left < window-ttl/4 {
				t.Errorf("Remaining() = %v, want nearly %v", left, window)
			}
		}
	})
}
