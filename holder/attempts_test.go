package holder_test

import (
	"context"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// silent is a store that does not say when what it answers was sent.
type silent struct{ lease.Store }

func (s silent) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	req.Clock = nil
	return s.Store.Acquire(ctx, req)
}

func (s silent) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	req.Clock = nil
	return s.Store.Renew(ctx, req)
}

// early is a store that says that what it answers was sent in an hour.
type early struct{ lease.Store }

func (s early) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Store.Acquire(ctx, req)
	result.SentAt = req.Clock.Monotonic() + time.Hour
	return result, err
}

func TestASendingThatIsStillToComeIsNotBelieved(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		h := newHolder(t, early{w.memory}, holder.Config{Owner: "r1", TTL: ttl, Margin: margin, Clock: w.replica()})
		want(t, "remaining", acquire(t, h, aKey).Remaining(), window)
	})
}

// A grant that was waited for so long that nothing of it is left, as it is counted from the
// call, is given back; from then on the store is asked to wait for less.
func TestAStoreThatDoesNotSayIsAskedToWaitForLess(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := newHolder(t, silent{w.memory}, holder.Config{Owner: "r2", TTL: ttl, Margin: margin, Clock: lease.NewSystemClock()})
		other := w.holder("r1", lease.NewSystemClock())
		for _, c := range []struct {
			key   string
			epoch uint64
		}{{aKey, 3}, {"another", 2}} {
			first := acquire(t, other, c.key)
			time.AfterFunc(time.Minute, func() { _ = first.Release(context.Background()) })
			l, err := h.Await(t.Context(), c.key)
			succeed(t, "await", err)
			want(t, "epoch", l.Epoch(), c.epoch)
			if left := l.Remaining(); left < window-ttl/4 {
				t.Errorf("%v left of %v", left, window)
			}
		}
	})
}
