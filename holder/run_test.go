package holder_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover Holder.Run. withLiveHarness runs a test in virtual time, with an in-memory store into which
// w.faulty injects faults. The TTL is 10 s and the margin 2 s, which leaves a "window" of 8 s until the
// deadline. fence(err) formats why a lease is not held, as "reason, cause". history lists the store's
// operations as "operation:epoch".
//
// w.record reads testKey from the store, and changes.states records each state that a lease enters. The "hard deadline"
// calls a hook if work is still running halfway through the margin, or when the store has ended its lease.

var errWork = errors.New("the work failed")

func TestRunReleasesWhenWorkReturns(t *testing.T) {
	for _, wantErr := range []error{nil, errWork} {
		withLiveHarness(t, func(t *testing.T, w *harness) {
			h := w.holder("r1", lease.NewSystemClock())
			err := h.Run(t.Context(), testKey, func(ctx context.Context, l *holder.Lease) error {
				time.Sleep(time.Minute)
				require.NoError(t, l.Check())
				require.NoError(t, ctx.Err(), "context")
				return wantErr
			})
			assert.Equal(t, wantErr, err, "result")
			assert.Zero(t, w.record().Remaining, "remaining at the store")
			assert.EqualValues(t, 1, w.record().Record.Epoch, "epoch")
		})
	}
}

func TestRunReleasesAndPropagatesPanic(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		func() {
			defer func() { assert.Equal(t, any("oh"), recover(), "panic") }()
			_ = h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error { panic("oh") },
				holder.WithHardDeadline(func(*holder.Lease) {}))
		}()
		assert.Equal(t, "acquire:1 release:1", history(t, w.memory, testKey), "history")
		assert.Zero(t, h.Stats().Leases, "leases")
	})
}

func TestRunStopsRenewingAfterPanicDuringOutage(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		func() {
			defer func() { _ = recover() }()
			_ = h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error {
				w.faulty.Partition()
				panic("oh")
			})
		}()
		w.faulty.Heal()
		time.Sleep(ttl)
		assert.Zero(t, w.faulty.Calls(leasetest.Renew), "renewals")
		assert.Zero(t, w.record().Remaining, "remaining at the store")
	})
}

func TestRunReleasesWhenContextEnds(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := h.Run(ctx, testKey, func(ctx context.Context, l *holder.Lease) error {
			<-ctx.Done()
			time.Sleep(ttl) // the lease stays held during a slow stop
			require.NoError(t, l.Check())
			return context.Cause(ctx)
		})
		assert.Equal(t, context.DeadlineExceeded, err, "result")
		assert.Zero(t, w.record().Remaining, "remaining at the store")
	})
}

func TestRunIsMutuallyExclusive(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var order recorder
		done := make(chan error)
		for i := range 5 {
			h := w.holder(fmt.Sprintf("r%d", i), lease.NewSystemClock())
			go func() {
				done <- h.Run(t.Context(), testKey, func(_ context.Context, l *holder.Lease) error {
					order.add(fmt.Sprintf("begin %d", l.Epoch()))
					time.Sleep(ttl)
					order.add(fmt.Sprintf("end %d", l.Epoch()))
					return nil
				})
			}()
		}
		for range 5 {
			require.NoError(t, <-done, "run")
		}
		assert.Equal(t, "begin 1; end 1; begin 2; end 2; begin 3; end 3; begin 4; end 4; begin 5; end 5",
			order.String(), "order")
	})
}

func TestRunCancelsWorkAtDeadlineWithCause(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		start := time.Now()
		err := h.Run(t.Context(), testKey, func(ctx context.Context, _ *holder.Lease) error {
			<-ctx.Done()
			assert.Equal(t, window, time.Since(start), "cancelled after")
			assert.Equal(t, "lease_expired_locally, unreachable", fence(context.Cause(ctx)), "cause")
			return errWork
		})
		assert.Equal(t, "lease_expired_locally, unreachable", fence(err), "result")
		if !errors.Is(err, errWork) {
			t.Errorf("Run = %v, want it to wrap the work's error", err)
		}
	})
}

// Work that returns nil after a fence may have acted without the lease.
func TestRunDoesNotHideAFence(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		err := h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error {
			time.Sleep(window)
			w.faulty.FailAll(leasetest.Renew, leasetest.Fault{})
			time.Sleep(margin) // the lease resumes
			return nil
		})
		assert.Equal(t, "lease_expired_locally, unreachable", fence(err), "result")
	})
}

func TestRunKeepsLeaseUntilWorkReturns(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), ttlAndMargin(3*time.Second, 600*time.Millisecond))
		ctx, cancel := context.WithCancel(t.Context())
		require.NoError(t, h.Run(ctx, testKey, func(ctx context.Context, l *holder.Lease) error {
			cancel()
			time.Sleep(5 * time.Second)
			require.NoError(t, l.Check())
			assert.Zero(t, w.faulty.Calls(leasetest.Release), "releases while it runs")
			return nil
		}))
		assert.Equal(t, 1, w.faulty.Calls(leasetest.Release), "releases after")
	})
}

// With a TTL of 3 s and a margin of 600 ms, the deadline is at 2.4 s and the hard deadline at 2.7 s.
func TestHardDeadlineFiresOnceHalfwayThroughMargin(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var changes recorder
		h := w.holder("r1", lease.NewSystemClock(), ttlAndMargin(3*time.Second, 600*time.Millisecond), changes.states)
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		start := time.Now()
		overdue := 0
		hook := holder.WithHardDeadline(func(l *holder.Lease) {
			overdue++
			assert.Equal(t, 2700*time.Millisecond, time.Since(start), "overdue after")
			assert.Equal(t, testKey, l.Key(), "key")
		})
		err := h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error {
			time.Sleep(5 * time.Second)
			assert.Zero(t, w.faulty.Calls(leasetest.Release), "releases while it runs")
			return nil
		}, hook)
		assert.Equal(t, "lease_expired_locally, unreachable", fence(err), "result")
		assert.Equal(t, 1, overdue, "overdue")
		synctest.Wait()
		assert.Equal(t, "held; fenced; releasing; released", changes.String(), "changes")
	})
}

// Renewals fail from the start. The work is canceled when a fifth of the TTL remains, and is overdue at a tenth.
func TestRunMeetsItsDeadlinesAtEveryTTL(t *testing.T) {
	for _, ttl := range ttlRange() {
		if ttl > time.Minute { // the holder reads its clock several times a second
			continue
		}
		withLiveHarness(t, func(t *testing.T, w *harness) {
			h := w.holder("r1", lease.NewSystemClock(), ttlAndMargin(ttl, 0))
			w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
			start := time.Now()
			var canceled, overdue time.Duration
			err := h.Run(t.Context(), testKey, func(ctx context.Context, _ *holder.Lease) error {
				<-ctx.Done()
				canceled = time.Since(start)
				time.Sleep(ttl)
				return nil
			}, holder.WithHardDeadline(func(*holder.Lease) { overdue = time.Since(start) }))
			wantCode(t, "result", err, lease.CodeFenced)
			assert.Equal(t, ttl-ttl/5, canceled, "canceled, with a TTL of %v", ttl)
			assert.Equal(t, ttl-ttl/10, overdue, "overdue, with a TTL of %v", ttl)
		})
	}
}

func TestHardDeadlineFiresOnceAfterEviction(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		start := time.Now()
		overdue := 0
		err := h.Run(t.Context(), testKey, func(_ context.Context, l *holder.Lease) error {
			// Simulate an eviction.
			_, err := w.memory.Release(t.Context(), lease.ReleaseRequest{
				Key:   testKey,
				Owner: l.Owner(),
				Epoch: l.Epoch(),
			})
			require.NoError(t, err, "evict")
			wantCode(t, "renew", l.Renew(t.Context()), lease.CodeLost)
			time.Sleep(5 * time.Second)
			return nil
		}, holder.WithHardDeadline(func(*holder.Lease) {
			overdue++
			if took := time.Since(start); took > time.Second {
				t.Errorf("the hard deadline fired after %v, want at most 1s", took)
			}
		}))
		assert.Equal(t, "lease_lost, expired", fence(err), "result")
		assert.Equal(t, 1, overdue, "overdue")
	})
}

func TestHardDeadlineMovesWithTheLease(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		overdue := holder.WithHardDeadline(func(*holder.Lease) {
			t.Error("the hard deadline fired for a renewed or released lease")
		})
		require.NoError(t, h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error {
			time.Sleep(10 * ttl)
			return nil
		}, overdue))
		require.NoError(t, h.Run(t.Context(), testKey, func(_ context.Context, l *holder.Lease) error {
			err := l.Release(t.Context())
			time.Sleep(10 * ttl)
			return err
		}, overdue), "run whose work releases")
	})
}

// Run resumes a lease at the same epoch while the store may still have it.
//
// The work runs four times, and causes an outage in each of the first three. Only the second outage outlasts
// the lease, so the epoch changes only between runs 2 and 3.
func TestRunReacquiresOnlyLostLease(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var changes recorder
		h := w.holder("r1", lease.NewSystemClock(), changes.states)
		var previous *holder.Lease
		runs := 0
		require.NoError(t, h.Run(t.Context(), testKey, func(ctx context.Context, l *holder.Lease) error {
			runs++
			require.NoError(t, l.Check(), "check, as a run begins")
			assert.Equal(t, []uint64{1, 1, 2, 2, 2}[runs-1], l.Epoch(), "epoch")
			if runs == 4 {
				return nil
			}
			previous = l
			w.faulty.Partition()
			<-ctx.Done()
			switch runs {
			case 1: // heal before it expires in the store
				time.AfterFunc(margin/2, w.faulty.Heal)
			case 2: // heal after it has expired
				time.AfterFunc(ttl, w.faulty.Heal)
			case 3: // resume before the work returns
				w.faulty.Heal()
				time.Sleep(2 * ttl)
			}
			return errWork
		}, holder.WithReacquire()))
		synctest.Wait()
		assert.Equal(t, 4, runs, "runs")
		assert.Equal(t, "held; fenced; held; fenced; lost; held; fenced; held; releasing; released", changes.String(),
			"changes")
		assert.Equal(t, "lease_released, released", fence(previous.Renew(t.Context())), "the handle")
		withoutRenewals := strings.NewReplacer("renew:1 ", "", "renew:2 ", "").Replace(history(t, w.memory, testKey))
		assert.Equal(t, "acquire:1 acquire:2 release:2", withoutRenewals, "history")
	})
}

// The cluster clock pauses without a leader, so a lease can survive an outage of twice its TTL.
func TestRunResumesAfterLongOutageWithPausedClock(t *testing.T) {
	for name, startOutage := range map[string]func(*leasetest.Faulty){
		"partitioned": (*leasetest.Faulty).Partition,
		"hanging":     (*leasetest.Faulty).Hang,
	} {
		t.Run(name, func(t *testing.T) {
			withHarness(t, func(t *testing.T, w *harness) { // the store's clock is paused
				h := w.holder("r1", lease.NewSystemClock())
				var healed time.Time
				runs := 0
				require.NoError(t, h.Run(t.Context(), testKey, func(ctx context.Context, l *holder.Lease) error {
					runs++
					if runs == 2 {
						assert.EqualValues(t, 1, l.Epoch(), "epoch")
						if took := time.Since(healed); took > 2*time.Second {
							t.Errorf("the work restarted %v after the outage, want at most 2s", took)
						}
						return nil
					}
					startOutage(w.faulty)
					<-ctx.Done()
					time.AfterFunc(2*ttl, func() {
						healed = time.Now()
						w.faulty.Heal()
					})
					return context.Cause(ctx)
				}, holder.WithReacquire()))
				assert.Equal(t, 2, runs, "runs")
				assert.Equal(t, 1, w.faulty.Calls(leasetest.Acquire), "acquires")
			})
		})
	}
}

// After a fence, Run normally waits for the lease to resume. Here the store rejects the renewals, so Run releases the
// lease, tries to acquire the key again, and returns the error of that acquire.
func TestRunStopsWaitingWhenRenewalsAreRejected(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		rejection := &lease.ExhaustedError{Resource: "renewals", Limit: 1}
		err := h.Run(t.Context(), testKey, func(ctx context.Context, _ *holder.Lease) error {
			w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: rejection})
			w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{Err: rejection})
			<-ctx.Done()
			return nil
		}, holder.WithReacquire())
		wantCode(t, "run", err, lease.CodeExhausted)
		assert.Contains(t, history(t, w.memory, testKey), "release:1", "history")
	})
}

func TestRunReturnsOnCancelWhileStoreHangs(t *testing.T) {
	for name, c := range map[string]struct {
		options []holder.RunOption
		wait    time.Duration // from the start of the outage to the cancellation
	}{
		"while the work runs":     {wait: time.Second},
		"after the deadline":      {wait: window},
		"while waiting to resume": {options: []holder.RunOption{holder.WithReacquire()}, wait: window + margin/2},
		"long after expiry":       {options: []holder.RunOption{holder.WithReacquire()}, wait: 5 * ttl},
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				h := w.holder("r1", lease.NewSystemClock(), ttlAndMargin(3*ttl, 3*margin))
				ctx, cancel := context.WithCancel(t.Context())
				var stopped time.Time
				_ = h.Run(ctx, testKey, func(ctx context.Context, _ *holder.Lease) error {
					w.faulty.Hang()
					time.AfterFunc(c.wait, func() {
						stopped = time.Now()
						cancel()
					})
					<-ctx.Done()
					return context.Cause(ctx)
				}, c.options...)
				if took := time.Since(stopped); took > 3*time.Second {
					t.Errorf("Run returned %v after the cancellation, want at most 3s", took)
				}
			})
		})
	}
}

func TestRunReturnsOnCloseWhileStoreHangs(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), ttlAndMargin(3*ttl, 3*margin))
		var closed time.Time
		_ = h.Run(t.Context(), testKey, func(ctx context.Context, _ *holder.Lease) error {
			w.faulty.Hang()
			time.AfterFunc(time.Second, func() {
				closed = time.Now()
				h.Close()
			})
			<-ctx.Done()
			return context.Cause(ctx)
		})
		if took := time.Since(closed); took > 3*time.Second {
			t.Errorf("Run returned %v after Close, want at most 3s", took)
		}
	})
}

// The work returns by itself, so no caller is waiting for a quick stop, and Run keeps trying to release the lease. The
// first outage ends after 8 s, and the release succeeds. The second outlasts the lease, so Run gives up after a TTL.
func TestRunRetriesReleaseUntilExpiry(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		var began time.Time
		work := func(context.Context, *holder.Lease) error {
			w.faulty.Hang()
			began = time.Now()
			return nil
		}
		time.AfterFunc(window, w.faulty.Heal)
		require.NoError(t, h.Run(t.Context(), testKey, work))
		assert.Equal(t, window, time.Since(began), "time to release")
		assert.Equal(t, "acquire:1 release:1", history(t, w.memory, testKey), "history")
		require.NoError(t, h.Run(t.Context(), testKey, work), "run in an outage")
		assert.Equal(t, ttl, time.Since(began), "time to abandon the release")
		w.faulty.Heal()
	})
}

func TestRunDoesNotReacquireAfterWorkErrorOrClose(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		fail := func(context.Context, *holder.Lease) error { return errWork }
		assert.Same(t, errWork, h.Run(t.Context(), testKey, fail, holder.WithReacquire()), "work that failed")
		err := h.Run(t.Context(), testKey, func(ctx context.Context, _ *holder.Lease) error {
			h.Close()
			<-ctx.Done()
			return nil
		}, holder.WithReacquire())
		assert.Equal(t, "holder_closed, closed", fence(err), "a closed holder")
		assert.Equal(t, 2, w.faulty.Calls(leasetest.Acquire), "acquires")
	})
}

func TestRunReturnsAcquireError(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.hold("r0", lease.NewSystemClock())
		h := w.holder("r1", lease.NewSystemClock())
		mustNotRun := func(context.Context, *holder.Lease) error {
			t.Error("the work ran without a lease")
			return nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		wantCode(t, "held by another", h.Run(ctx, testKey, mustNotRun), lease.CodeHeld)
		wantCode(t, "a bad key", h.Run(t.Context(), "", mustNotRun), lease.CodeInvalid)
	})
}

// The work returns its context's cause, which Run must not repeat.
func TestRunReportsFenceOnce(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		err := h.Run(t.Context(), testKey, func(ctx context.Context, _ *holder.Lease) error {
			w.faulty.Partition()
			<-ctx.Done()
			return fmt.Errorf("working: %w", context.Cause(ctx))
		})
		want := `run: working: fenced from "` + testKey + `" at epoch 1 (lease_expired_locally, unreachable): ` +
			`stop, and wait for a renewal, or acquire it again; ` +
			`check the cluster, the network, and whether this process is short of CPU`
		assert.Equal(t, want, err.Error(), "result")
		wantCode(t, "result", err, lease.CodeFenced)
	})
}

func TestHardDeadlineFiresImmediatelyOnLoss(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		fired := make(chan time.Time, 1)
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{DelayBefore: time.Millisecond, Err: &lease.LostError{}})
		h := w.holder("a", lease.NewSystemClock())
		err := h.Run(t.Context(), testKey, func(ctx context.Context, l *holder.Lease) error {
			wantCode(t, "renew", l.Renew(ctx), lease.CodeLost)
			lost := time.Now()
			assert.Zero(t, (<-fired).Sub(lost), "delay")
			return nil
		}, holder.WithHardDeadline(func(*holder.Lease) { fired <- time.Now() }))
		wantCode(t, "run", err, lease.CodeFenced)
	})
}

// The process is paused beyond its lease, and the work returns before any timer has fired.
func TestRunReportsAFenceThatNoTimerHasNoticed(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		err := w.holder("a", w.replicaClock()).Run(t.Context(), testKey, func(context.Context, *holder.Lease) error {
			w.advance(ttl)
			return nil
		})
		wantCode(t, "run", err, lease.CodeFenced)
	})
}

// Timers do not count a suspend, so one that is set for the hard deadline would fire late.
func TestHardDeadlineFiresSoonAfterASuspend(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("a", w.replicaClock(), ttlAndMargin(ttl, ttl/2), func(c *holder.Config) { c.Renewal = holder.Manual })
		fired := make(chan time.Time, 1)
		_ = h.Run(t.Context(), testKey, func(_ context.Context, l *holder.Lease) error {
			w.advance(ttl / 2) // the fence wakes the watcher, so it comes before the suspend
			wantCode(t, "check", l.Check(), lease.CodeFenced)
			w.advance(ttl)
			resumed := time.Now()
			assert.LessOrEqual(t, (<-fired).Sub(resumed), time.Second)
			return nil
		}, holder.WithHardDeadline(func(*holder.Lease) { fired <- time.Now() }))
	})
}
