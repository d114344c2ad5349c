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

// These tests cover WithAtLeast, which keeps a key taken for a minimum time. withLiveHarness runs a test in
// virtual time, with an in-memory store into which w.faulty injects faults. The TTL is 10 s and the margin 2 s,
// which leaves a "window" of 8 s until the deadline.

func TestAtLeastOutlivesTheHolder(t *testing.T) {
	for name, end := range map[string]func(*holder.Holder, *holder.Lease) error{
		"release":  func(_ *holder.Holder, l *holder.Lease) error { return l.Release(context.Background()) },
		"shutdown": func(h *holder.Holder, _ *holder.Lease) error { return h.Shutdown(context.Background()) },
		"crash":    func(h *holder.Holder, _ *holder.Lease) error { h.Close(); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				h := w.holder("a", lease.NewSystemClock())
				l, err := h.Acquire(t.Context(), testKey, holder.WithAtLeast(time.Minute))
				require.NoError(t, err, "acquire")
				assert.Equal(t, window, l.Remaining(), "time to the deadline")
				time.Sleep(20 * time.Second)
				require.NoError(t, end(h, l), name)
				assert.False(t, l.Held(), "held")
				assert.Equal(t, 40*time.Second, w.record().Remaining, "remaining")
				time.Sleep(41 * time.Second)
				assert.Zero(t, w.record().Remaining, "remaining afterwards")
			})
		})
	}
}

// The minimum is a minute plus 1% for clock drift, which is 60.6 s. Work that ends earlier leaves the key
// taken.
func TestRunReleasesOnlyAfterAtLeast(t *testing.T) {
	for took, kept := range map[time.Duration]bool{0: true, 60500 * time.Millisecond: true, 61 * time.Second: false} {
		withLiveHarness(t, func(t *testing.T, w *harness) {
			require.NoError(t, w.holder("a", lease.NewSystemClock()).Run(t.Context(), testKey, func(ctx context.Context, l *holder.Lease) error {
				time.Sleep(took)
				return l.Release(ctx)
			}, holder.WithAtLeast(time.Minute)))
			assert.Equal(t, kept, w.record().Remaining > 0, "kept after "+took.String())
		})
	}
}

func TestAtLeastFreesTheKeyBeforeTheTTL(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		l, err := w.holder("a", lease.NewSystemClock()).Acquire(t.Context(), testKey, holder.WithAtLeast(2*time.Second))
		require.NoError(t, err, "acquire")
		time.Sleep(time.Second)
		require.NoError(t, l.Release(t.Context()))
		// The minimum is 2 s plus 1%, of which 1 s has passed.
		assert.Equal(t, 1020*time.Millisecond, w.record().Remaining, "remaining")
	})
}

// The minimum is shorter than the TTL, or longer. It never postpones the deadline.
func TestAtLeastHoldsAtEveryScale(t *testing.T) {
	for _, ttl := range ttlRange() {
		for _, d := range []time.Duration{lease.MinTTL, 900 * time.Millisecond, time.Hour} {
			withHarness(t, func(t *testing.T, w *harness) {
				h := w.holder("a", w.replicaClock(), ttlAndMargin(ttl, 0))
				l, err := h.Acquire(t.Context(), testKey, holder.WithAtLeast(d))
				require.NoError(t, err)
				assert.Equal(t, ttl-ttl/5, l.Remaining(), "TTL %v, at least %v", ttl, d)
				require.NoError(t, l.Release(t.Context()))
				assert.GreaterOrEqual(t, w.record().Remaining, d, "TTL %v", ttl)
			})
		}
	}
}

// longPoll grants a key a whole TTL of the holder after the request was sent.
type longPoll struct{ lease.Store }

func (s longPoll) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	time.Sleep(ttl)
	req.Clock = nil
	return s.Store.Acquire(ctx, req)
}

// The holder counts a lease from its request, so a grant of one TTL would be over on arrival. This grant lasts an hour,
// so the holder must accept it, with a whole window.
func TestAtLeastAcceptsTheGrantOfALongPoll(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := newHolder(t, longPoll{w.memory}, holder.Config{Owner: "a", TTL: ttl, Clock: lease.NewSystemClock()})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		l, err := h.Await(ctx, testKey, holder.WithAtLeast(time.Hour), holder.WithWaitForNextRound())
		require.NoError(t, err, "await")
		assert.Equal(t, window, l.Remaining(), "time to the deadline")
	})
}

// WithAtLeast is for a job that runs once per round. While the key is taken, Run must skip the job, and the ways of
// waiting are invalid. Only WithWaitForNextRound lets the caller wait.
func TestAtLeastWaitsOnlyOnRequest(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("a", lease.NewSystemClock())
		once := holder.WithAtLeast(time.Minute)
		runs := 0
		job := func(context.Context, *holder.Lease) error { runs++; return nil }
		require.NoError(t, h.Run(t.Context(), testKey, job, once), "first run")
		wantCode(t, "second run", h.Run(t.Context(), testKey, job, once), lease.CodeHeld)
		wantCode(t, "reacquire", h.Run(t.Context(), testKey, job, once, holder.WithReacquire()), lease.CodeInvalid)
		_, err := h.Await(t.Context(), testKey, once)
		wantCode(t, "await", err, lease.CodeInvalid)
		require.NoError(t, h.Run(t.Context(), testKey, job, once, holder.WithWaitForNextRound()), "next round")
		assert.Equal(t, 2, runs, "runs")
	})
}

func TestAtLeastLimits(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		for _, d := range []time.Duration{-time.Second, time.Microsecond, 25 * time.Hour} {
			_, err := w.holder("a", lease.NewSystemClock()).Acquire(t.Context(), testKey, holder.WithAtLeast(d))
			wantCode(t, d.String(), err, lease.CodeInvalid)
		}
	})
}

// lateGrant calls delay between a grant and its response.
type lateGrant struct {
	lease.Store
	delay func()
}

func (s lateGrant) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	defer s.delay()
	return s.Store.Acquire(ctx, req)
}

// A grant for an hour arrives after 59 minutes on the holder's clock. On the store's clock, the hour is over
// and b has the key. The holder must not use the minute that seems to be left.
func TestAtLeastToleratesDriftDuringALateResponse(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		store := lateGrant{w.memory, func() {
			w.advanceClocks(59 * time.Minute)
			w.clock.Advance(time.Minute) // the store's clock is 1.7% faster
			w.hold("b", w.replicaClock())
		}}
		h := newHolder(t, store, holder.Config{Owner: "a", TTL: ttl, Clock: w.replicaClock()})
		_, err := h.Acquire(t.Context(), testKey, holder.WithAtLeast(time.Hour))
		wantCode(t, "acquire of a key that b holds", err, lease.CodeLost)
	})
}
