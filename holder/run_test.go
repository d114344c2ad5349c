package holder_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

var errWork = errors.New("the work failed")

func TestRunGivesTheLeaseBackWhenTheWorkReturns(t *testing.T) {
	for _, wanted := range []error{nil, errWork} {
		inLiveWorld(t, func(t *testing.T, w *harness) {
			h := w.holder("r1", lease.NewSystemClock())
			err := h.Run(t.Context(), aKey, func(ctx context.Context, l *holder.Lease) error {
				time.Sleep(time.Minute)
				succeed(t, "check", l.Check())
				succeed(t, "context", ctx.Err())
				return wanted
			})
			want(t, "result", err, wanted)
			want(t, "remaining at the store", w.record().Remaining, 0)
			want(t, "epoch", w.record().Record.Epoch, 1)
		})
	}
}

// The worker and the renewals end together, however the worker ends.
func TestAPanicReleasesTheLeaseAndGoesOn(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		func() {
			defer func() { want(t, "panic", recover(), any("oh")) }()
			_ = h.Run(t.Context(), aKey, func(context.Context, *holder.Lease) error { panic("oh") }, holder.WithHardDeadline(func(*holder.Lease) {}))
		}()
		want(t, "history", history(t, w.memory, aKey), "acquire:1 release:1")
		want(t, "leases", h.Stats().Leases, 0)
	})
}

func TestAPanicInAnOutageLetsTheLeaseLapse(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		func() {
			defer func() { _ = recover() }()
			_ = h.Run(t.Context(), aKey, func(context.Context, *holder.Lease) error { w.faulty.Partition(); panic("oh") })
		}()
		w.faulty.Heal()
		time.Sleep(ttl)
		want(t, "renewals", w.faulty.Calls(leasetest.Renew), 0)
		want(t, "remaining at the store", w.record().Remaining, 0)
	})
}

func TestRunEndsWithItsContextAndGivesTheLeaseBack(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := h.Run(ctx, aKey, func(ctx context.Context, l *holder.Lease) error {
			<-ctx.Done()
			time.Sleep(ttl) // it takes its time, and is the owner all the while
			succeed(t, "check", l.Check())
			return context.Cause(ctx)
		})
		want(t, "result", err, context.DeadlineExceeded)
		want(t, "remaining at the store", w.record().Remaining, 0)
	})
}

func TestRunWaitsItsTurn(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var order notes
		done := make(chan error)
		for i := range 5 {
			h := w.holder(fmt.Sprintf("r%d", i), lease.NewSystemClock())
			go func() {
				done <- h.Run(t.Context(), aKey, func(_ context.Context, l *holder.Lease) error {
					order.add(fmt.Sprintf("begin %d", l.Epoch()))
					time.Sleep(ttl)
					order.add(fmt.Sprintf("end %d", l.Epoch()))
					return nil
				})
			}()
		}
		for range 5 {
			succeed(t, "run", <-done)
		}
		want(t, "order", order.String(), "begin 1; end 1; begin 2; end 2; begin 3; end 3; begin 4; end 4; begin 5; end 5")
	})
}

func TestTheWorkIsCancelledAtTheDeadlineWithTheReason(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		start := time.Now()
		err := h.Run(t.Context(), aKey, func(ctx context.Context, _ *holder.Lease) error {
			<-ctx.Done()
			want(t, "cancelled after", time.Since(start), window)
			want(t, "cause", fence(context.Cause(ctx)), "lease_expired_locally, unreachable")
			return errWork
		})
		want(t, "result", fence(err), "lease_expired_locally, unreachable")
		if !errors.Is(err, errWork) {
			t.Errorf("%v does not say what the work said", err)
		}
	})
}

// Work that returned nil after the fence may have done its last act too late.
func TestRunDoesNotHideAFence(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		err := h.Run(t.Context(), aKey, func(context.Context, *holder.Lease) error {
			time.Sleep(window)
			w.faulty.FailAll(leasetest.Renew, leasetest.Fault{})
			time.Sleep(margin) // and it was resumed
			return nil
		})
		want(t, "result", fence(err), "lease_expired_locally, unreachable")
	})
}

func TestWorkThatIgnoresItsContextIsNotGivenAway(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.TTL, c.Margin = 3*time.Second, 600*time.Millisecond })
		ctx, cancel := context.WithCancel(t.Context())
		succeed(t, "run", h.Run(ctx, aKey, func(ctx context.Context, l *holder.Lease) error {
			cancel()
			time.Sleep(5 * time.Second)
			succeed(t, "check", l.Check())
			want(t, "releases while it runs", w.faulty.Calls(leasetest.Release), 0)
			return nil
		}))
		want(t, "releases after", w.faulty.Calls(leasetest.Release), 1)
	})
}

func TestTheHardDeadlineComesHalfwayThroughTheMarginAndOnce(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var changes notes
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.TTL, c.Margin = 3*time.Second, 600*time.Millisecond }, changes.states)
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		start := time.Now()
		overdue := 0
		hook := holder.WithHardDeadline(func(l *holder.Lease) {
			overdue++
			want(t, "overdue after", time.Since(start), 2700*time.Millisecond)
			want(t, "key", l.Key(), aKey)
		})
		err := h.Run(t.Context(), aKey, func(context.Context, *holder.Lease) error {
			time.Sleep(5 * time.Second)
			want(t, "releases while it runs", w.faulty.Calls(leasetest.Release), 0)
			return nil
		}, hook)
		want(t, "result", fence(err), "lease_expired_locally, unreachable")
		want(t, "overdue", overdue, 1)
		synctest.Wait()
		want(t, "changes", changes.String(), "held; fenced; releasing; released")
	})
}

func TestTheHardDeadlineIsAtOnceIfTheLeaseIsLost(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		start := time.Now()
		overdue := 0
		err := h.Run(t.Context(), aKey, func(_ context.Context, l *holder.Lease) error {
			// Somebody evicts the owner.
			_, err := w.memory.Release(t.Context(), lease.ReleaseRequest{Key: aKey, Owner: l.Owner(), Epoch: l.Epoch()})
			succeed(t, "evict", err)
			wantCode(t, "renew", l.Renew(t.Context()), lease.CodeLost)
			time.Sleep(5 * time.Second)
			return nil
		}, holder.WithHardDeadline(func(*holder.Lease) {
			overdue++
			if took := time.Since(start); took > time.Second {
				t.Errorf("overdue after %v", took)
			}
		}))
		want(t, "result", fence(err), "lease_lost, expired")
		want(t, "overdue", overdue, 1)
	})
}

func TestTheHardDeadlineMovesWithTheLease(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		overdue := holder.WithHardDeadline(func(*holder.Lease) { t.Error("overdue") })
		succeed(t, "run", h.Run(t.Context(), aKey, func(context.Context, *holder.Lease) error { time.Sleep(10 * ttl); return nil }, overdue))
		succeed(t, "run that gives back itself", h.Run(t.Context(), aKey, func(_ context.Context, l *holder.Lease) error {
			err := l.Release(t.Context())
			time.Sleep(10 * ttl)
			return err
		}, overdue))
	})
}

// A lease that the store may still have is renewed, under the same epoch; only one that
// is lost is contended for, under a fresh one.
func TestRunContendsAgainOnlyForALeaseThatIsLost(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var changes notes
		h := w.holder("r1", lease.NewSystemClock(), changes.states)
		var dead *holder.Lease
		runs := 0
		succeed(t, "run", h.Run(t.Context(), aKey, func(ctx context.Context, l *holder.Lease) error {
			runs++
			succeed(t, "check, as a run begins", l.Check())
			want(t, "epoch", l.Epoch(), []uint64{1, 1, 2, 2, 2}[runs-1])
			if runs == 4 {
				return nil
			}
			dead = l
			w.faulty.Partition()
			<-ctx.Done()
			switch runs {
			case 1: // the store has it a margin longer; the work takes less time to return
				time.AfterFunc(margin/2, w.faulty.Heal)
			case 2: // the store has ended it
				time.AfterFunc(ttl, w.faulty.Heal)
			case 3: // held again when the work returns
				w.faulty.Heal()
				time.Sleep(2 * ttl)
			}
			return errWork
		}, holder.WithReacquire()))
		synctest.Wait()
		want(t, "runs", runs, 4)
		want(t, "changes", changes.String(), "held; fenced; held; fenced; lost; held; fenced; held; releasing; released")
		want(t, "the handle", fence(dead.Renew(t.Context())), "lease_released, released")
		want(t, "operations but renewals", strings.ReplaceAll(strings.ReplaceAll(history(t, w.memory, aKey), "renew:1 ", ""), "renew:2 ", ""), "acquire:1 acquire:2 release:2")
	})
}

// The clock of a cluster stands still while nobody leads it, so a lease can be there
// after an outage of twice its ttl: it is taken up again soon after.
func TestRunTakesItsLeaseUpAgainAfterALongOutageOfAStoreWhoseClockStood(t *testing.T) {
	for name, begin := range map[string]func(*leasetest.Faulty){"refusing": (*leasetest.Faulty).Partition, "hanging": (*leasetest.Faulty).Hang} {
		t.Run(name, func(t *testing.T) {
			withHarness(t, func(t *testing.T, w *harness) { // w.clock, the store's, stands still
				h := w.holder("r1", lease.NewSystemClock())
				var healed time.Time
				runs := 0
				succeed(t, "run", h.Run(t.Context(), aKey, func(ctx context.Context, l *holder.Lease) error {
					if runs++; runs == 2 {
						want(t, "epoch", l.Epoch(), 1)
						if took := time.Since(healed); took > 2*time.Second {
							t.Errorf("it began again %v after the outage", took)
						}
						return nil
					}
					begin(w.faulty)
					<-ctx.Done()
					time.AfterFunc(2*ttl, func() { healed = time.Now(); w.faulty.Heal() })
					return context.Cause(ctx)
				}, holder.WithReacquire()))
				want(t, "runs", runs, 2)
				want(t, "acquires", w.faulty.Calls(leasetest.Acquire), 1)
			})
		})
	}
}

// While it waits for its lease to be held again, Run can be stopped, and does not wait
// for a store that refuses to renew it.
func TestRunDoesNotWaitForALeaseThatIsNotRenewed(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		rejection := &lease.ExhaustedError{Resource: "renewals", Limit: 1}
		err := h.Run(t.Context(), aKey, func(ctx context.Context, _ *holder.Lease) error {
			w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: rejection})
			w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{Err: rejection})
			<-ctx.Done()
			return nil
		}, holder.WithReacquire())
		wantCode(t, "a store that refuses", err, lease.CodeExhausted)
		want(t, "history", strings.Contains(history(t, w.memory, aKey), "release:1"), true)
	})
}

func TestRunIsStoppedInAnOutageThatHangs(t *testing.T) {
	for name, c := range map[string]struct {
		options []holder.RunOption
		wait    time.Duration // from the beginning of the outage to the stop
	}{
		"while the work runs":             {nil, time.Second},
		"after the deadline":              {nil, window},
		"while it waits to be held again": {[]holder.RunOption{holder.WithReacquire()}, window + margin/2},
		"long after the end of the lease": {[]holder.RunOption{holder.WithReacquire()}, 5 * ttl},
	} {
		t.Run(name, func(t *testing.T) {
			inLiveWorld(t, func(t *testing.T, w *harness) {
				h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.TTL, c.Margin = 3*ttl, 3*margin })
				ctx, cancel := context.WithCancel(t.Context())
				var stopped time.Time
				_ = h.Run(ctx, aKey, func(ctx context.Context, _ *holder.Lease) error {
					w.faulty.Hang()
					time.AfterFunc(c.wait, func() { stopped = time.Now(); cancel() })
					<-ctx.Done()
					return context.Cause(ctx)
				}, c.options...)
				if took := time.Since(stopped); took > 3*time.Second {
					t.Errorf("it returned %v after it was stopped", took)
				}
			})
		})
	}
}

func TestRunIsStoppedByClosingItsHolderInAnOutageThatHangs(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.TTL, c.Margin = 3*ttl, 3*margin })
		var closed time.Time
		_ = h.Run(t.Context(), aKey, func(ctx context.Context, _ *holder.Lease) error {
			w.faulty.Hang()
			time.AfterFunc(time.Second, func() { closed = time.Now(); h.Close() })
			<-ctx.Done()
			return context.Cause(ctx)
		})
		if took := time.Since(closed); took > 3*time.Second {
			t.Errorf("it returned %v after Close", took)
		}
	})
}

// Work that ends by itself has no one who waits for a stop: its lease is given back as
// soon as the store is there, within what is left of it.
func TestRunGivesBackForAsLongAsThereIsSomethingLeft(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		var began time.Time
		work := func(context.Context, *holder.Lease) error { w.faulty.Hang(); began = time.Now(); return nil }
		time.AfterFunc(window, w.faulty.Heal)
		succeed(t, "run", h.Run(t.Context(), aKey, work))
		want(t, "given back after", time.Since(began), window)
		want(t, "history", history(t, w.memory, aKey), "acquire:1 release:1")
		succeed(t, "run in an outage", h.Run(t.Context(), aKey, work))
		want(t, "given up after", time.Since(began), ttl)
		w.faulty.Heal()
	})
}

func TestRunDoesNotContendAgainAfterItsOwnEnd(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		want(t, "work that failed", h.Run(t.Context(), aKey, func(context.Context, *holder.Lease) error { return errWork }, holder.WithReacquire()), errWork)
		err := h.Run(t.Context(), aKey, func(ctx context.Context, _ *holder.Lease) error {
			h.Close()
			<-ctx.Done()
			return nil
		}, holder.WithReacquire())
		want(t, "a closed holder", fence(err), "holder_closed, closed")
		want(t, "acquires", w.faulty.Calls(leasetest.Acquire), 2)
	})
}

func TestRunThatCannotBeginSaysWhy(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		w.hold("r0", lease.NewSystemClock())
		h := w.holder("r1", lease.NewSystemClock())
		never := func(context.Context, *holder.Lease) error { t.Error("it ran"); return nil }
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		wantCode(t, "held by another", h.Run(ctx, aKey, never), lease.CodeHeld)
		wantCode(t, "a bad key", h.Run(t.Context(), "", never), lease.CodeInvalid)
	})
}

// Work that hands on why its context has ended says nothing new.
func TestRunSaysOnceThatItWasFenced(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		err := h.Run(t.Context(), aKey, func(ctx context.Context, _ *holder.Lease) error {
			w.faulty.Partition()
			<-ctx.Done()
			return fmt.Errorf("working: %w", context.Cause(ctx))
		})
		want(t, "result", err.Error(), `run: working: fenced from "`+aKey+`" at epoch 1 (lease_expired_locally, unreachable): stop, and wait for a renewal, or acquire it again`)
		wantCode(t, "result", err, lease.CodeFenced)
	})
}

func TestHardDeadlineFiresImmediatelyOnLoss(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		fired := make(chan time.Time, 1)
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{DelayBefore: time.Millisecond, Err: &lease.LostError{}})
		err := w.holder("a", lease.NewSystemClock()).Run(t.Context(), aKey, func(ctx context.Context, l *holder.Lease) error {
			wantCode(t, "renew", l.Renew(ctx), lease.CodeLost)
			lost := time.Now()
			want(t, "delay", (<-fired).Sub(lost), 0)
			return nil
		}, holder.WithHardDeadline(func(*holder.Lease) { fired <- time.Now() }))
		wantCode(t, "run", err, lease.CodeFenced)
	})
}
