package holder_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests reproduce known failures of other lease implementations.
//
// withLiveHarness runs a test in virtual time, with an in-memory store into which w.faulty injects faults. With
// withHarness, clocks move only in w.advance. The TTL is 10 s and the margin 2 s, which leaves a "window" of
// 8 s until the deadline. fence(err) formats why a lease is not held, as "reason, cause".
//
// w.hold acquires testKey with a new holder, and w.record reads that key from the store. history lists the store's
// operations as "operation:epoch".

// resource stands for a database that checks fencing tokens: it rejects an epoch below the highest that it has seen.
type resource struct{ seen uint64 }

func (r *resource) write(token uint64) bool {
	if token < r.seen {
		return false
	}
	r.seen = token
	return true
}

// After a pause, Check must fail even though no timer has fired yet.
func TestPausedProcessIsFencedAtFirstCheck(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		var data resource
		a := w.hold("r1", w.replicaClock())
		work := a.Context()
		assert.True(t, data.write(a.Epoch()), "the first write")
		synctest.Wait()
		w.advanceClocks(2 * ttl) // and no goroutine of the holder has run
		b := w.hold("r2", w.replicaClock())
		assert.True(t, data.write(b.Epoch()), "the new owner's write")
		assert.Equal(t, "lease_expired_locally, expired", fence(a.Check()), "first check")
		assert.Equal(t, "lease_expired_locally, expired", fence(context.Cause(work)), "context")
		assert.False(t, data.write(a.Epoch()), "the paused owner's write")
		wantCode(t, "former owner's renewal", a.Renew(t.Context()), lease.CodeLost)
		assert.Equal(t, "lease_lost, superseded", fence(a.Check()), "after the renewal")
	})
}

// suspendClock, like CLOCK_BOOTTIME, advances during a suspend while timers do not.
type suspendClock struct {
	lease.Clock
	mu    sync.Mutex
	slept time.Duration
}

func (s *suspendClock) Monotonic() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Clock.Monotonic() + s.slept
}

func (s *suspendClock) sleep(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slept += d
}

func TestSuspendFencesLease(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		clock := &suspendClock{Clock: lease.NewSystemClock()}
		l := w.hold("r1", clock)
		work := l.Context()
		w.faulty.Partition() // the network is not up yet
		synctest.Wait()
		clock.sleep(time.Minute)
		assert.Equal(t, "lease_expired_locally, expired", fence(l.Check()), "check")
		assert.Equal(t, "lease_expired_locally, expired", fence(context.Cause(work)), "context")
	})
}

func TestSuspendCancelsContextWithoutCheck(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		clock := &suspendClock{Clock: lease.NewSystemClock()}
		l := w.hold("r1", clock)
		w.faulty.Partition()
		work := l.Context()
		synctest.Wait() // the timers are set
		clock.sleep(time.Minute)
		start := time.Now()
		<-work.Done()
		if took := time.Since(start); took > time.Second {
			t.Errorf("the context was canceled after %v, want at most 1s", took)
		}
	})
}

func TestLeaseIsRenewedIndefinitely(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", lease.NewSystemClock())
		work := l.Context()
		time.Sleep(time.Hour)
		require.NoError(t, l.Check())
		require.NoError(t, work.Err(), "context")
		assert.EqualValues(t, 1, w.record().Record.Epoch, "epoch")
		// An hour is 360 TTLs, which makes about 1,080 renewals.
		if n := w.faulty.Calls(leasetest.RenewSession); n < 950 || n > 1250 {
			t.Errorf("got %d renewals in an hour, want about three per TTL", n)
		}
	})
}

// A retried acquire grants one epoch, and only an acknowledged renewal extends the deadline.
func TestRetryAfterLostResponse(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
		start := time.Now()
		l := w.hold("r1", lease.NewSystemClock())
		assert.Equal(t, 3, w.faulty.Calls(leasetest.Acquire), "attempts")
		assert.Equal(t, "acquire:1", history(t, w.memory, testKey), "history")
		assert.Equal(t, window-time.Since(start), l.Remaining(), "remaining after a retried acquire")
		time.Sleep(time.Second)
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{LoseResponse: true})
		wantCode(t, "renew", l.Renew(t.Context()), lease.CodeOutcomeUnknown)
		assert.Equal(t, window-time.Since(start), l.Remaining(), "remaining after a lost response")
		time.Sleep(time.Millisecond)
		require.NoError(t, l.Renew(t.Context()), "renew again")
		assert.Equal(t, window, l.Remaining(), "remaining")
		assert.Equal(t, "acquire:1 renew:1 renew:1", history(t, w.memory, testKey), "history")
	})
}

// The store grants epoch 1, which expires while the holder waits for the response. The same request ID would only refer
// to that grant, so the holder needs a new ID to get epoch 2.
func TestAcquireUsesNewRequestIDAfterGrantExpired(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour}) // times out after a TTL
		l := acquire(t, h, testKey)
		assert.EqualValues(t, 2, l.Epoch(), "epoch")
		assert.Equal(t, "acquire:1 acquire:2", history(t, w.memory, testKey), "history")
	})
}

// Both acquires time out. No attempt of the first reaches the store. One attempt of the second does, so its outcome
// stays unknown, although all later attempts fail with ErrUnavailable.
func TestAcquireTimeoutReportsWhetherOutcomeIsKnown(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		w.faulty.Partition()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := h.Acquire(ctx, testKey)
		wantCode(t, "never sent", err, lease.CodeUnavailable)
		w.faulty.Heal()
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
		ctx, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = h.Acquire(ctx, testKey)
		wantCode(t, "sent once", err, lease.CodeOutcomeUnknown)
		if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Acquire = %v, want DeadlineExceeded and not ErrUnavailable", err)
		}
	})
}

func TestHoldersWithSameOwnerExcludeEachOther(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		for _, owner := range []string{"r1", "r1 ", "R1"} {
			_, err := w.holder(owner, w.replicaClock()).Acquire(t.Context(), testKey)
			wantCode(t, owner, err, lease.CodeHeld)
		}
		require.NoError(t, l.Release(t.Context()))
		other := w.hold("r1", w.replicaClock())
		assert.EqualValues(t, 2, other.Epoch(), "epoch")
		require.NoError(t, l.Release(t.Context()), "former owner's second release")
		require.NoError(t, other.Check(), "next owner")
	})
}

func TestAcquireIsNotReentrant(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", w.replicaClock())
		acquire(t, h, testKey)
		_, err := h.Acquire(t.Context(), testKey)
		wantCode(t, "acquire again", err, lease.CodeHeld)
	})
}

// Five holders contend for one key, and each owner crashes without releasing it.
func TestRepeatedTakeoversNeverOverlap(t *testing.T) {
	const contenders = 5
	rounds := testsize.Pick(1000, 200)
	withLiveHarness(t, func(t *testing.T, w *harness) {
		type term struct {
			epoch    uint64
			from, to time.Duration // as the owner saw it: [from, to)
		}
		var mu sync.Mutex
		var terms []term
		clock := lease.NewSystemClock()
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for i := range contenders {
			wg.Go(func() {
				for lifetime := 0; ctx.Err() == nil; lifetime++ {
					h, err := holder.New(w.faulty, holder.Config{
						Owner: fmt.Sprintf("r%d", i),
						TTL:   time.Second,
						Clock: clock,
					})
					if err != nil {
						t.Error(err)
						return
					}
					l, err := h.Await(ctx, testKey)
					if err != nil {
						h.Close()
						return
					}
					from := clock.Monotonic()
					time.Sleep(time.Duration(l.Epoch()%7) * 100 * time.Millisecond) // varies when it crashes
					assert.NoError(t, l.Check())
					mu.Lock()
					terms = append(terms, term{l.Epoch(), from, clock.Monotonic() + l.Remaining()})
					if len(terms) == rounds {
						cancel()
					}
					mu.Unlock()
					h.Close() // a crash: no release
				}
			})
		}
		wg.Wait()
		cancel()
		for i, current := range terms {
			assert.Equal(t, uint64(i+1), current.epoch, "epoch")
			if i > 0 && current.from < terms[i-1].to {
				t.Errorf("epoch %d begins %v before epoch %d ends",
					current.epoch, terms[i-1].to-current.from, terms[i-1].epoch)
			}
		}
	})
}

func TestWallClockJumpHasNoEffect(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		clock := w.replicaClock()
		l := w.hold("r1", clock)
		for _, years := range []int{1, -1} {
			clock.SetWall(clock.Wall().AddDate(years, 0, 0))
			w.clock.SetWall(w.clock.Wall().AddDate(-years, 0, 0))
			w.advance(time.Second)
			require.NoError(t, l.Check())
			require.NoError(t, l.Renew(t.Context()))
			assert.Equal(t, window, l.Remaining(), "remaining")
			assert.Equal(t, ttl, w.record().Remaining, "remaining at the store")
		}
		w.advance(window)
		assert.Equal(t, "lease_expired_locally, expired", fence(l.Check()), "check")
	})
}
