package holder_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestAClosedHolderHoldsNothing(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var changes notes
		h := w.holder("r1", lease.NewSystemClock(), changes.states)
		l := acquire(t, h, aKey)
		work := l.Context()
		h.Close()
		h.Close()
		want(t, "check", fence(l.Check()), "holder_closed, closed")
		want(t, "context", fence(context.Cause(work)), "holder_closed, closed")
		want(t, "changes, all delivered", changes.String(), "held; closed")
		if w.record().Remaining == 0 {
			t.Error("it was given back")
		}
		_, err := h.Acquire(t.Context(), "another")
		wantCode(t, "acquire", err, lease.CodeUnavailable)
		want(t, "history of that", history(t, w.memory, "another"), "")
		succeed(t, "release", l.Release(t.Context()))
		want(t, "remaining at the store", w.record().Remaining, 0)
	})
}

func TestCloseEndsWhatWaits(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		w.hold("r0", lease.NewSystemClock())
		h := w.holder("r1", lease.NewSystemClock())
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: time.Hour})
		ended := make(chan error)
		go func() { _, err := h.Await(t.Context(), aKey); ended <- err }()
		go func() { _, err := h.Acquire(t.Context(), "other"); ended <- err }()
		time.Sleep(3 * ttl)
		h.Close()
		for range 2 {
			if err := <-ended; err == nil || !strings.Contains(err.Error(), "closed") {
				t.Errorf("%v", err)
			}
		}
	})
}

func TestAwaitTakesItsTurn(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		first := w.hold("r1", lease.NewSystemClock())
		time.AfterFunc(time.Minute, func() { _ = first.Release(context.Background()) })
		h := w.holder("r2", lease.NewSystemClock())
		start := time.Now()
		l, err := h.Await(t.Context(), aKey)
		succeed(t, "await", err)
		want(t, "epoch", l.Epoch(), 2)
		if took := time.Since(start); took < time.Minute || took > time.Minute+ttl/3 {
			t.Errorf("after %v", took)
		}
		if n := w.faulty.Calls(leasetest.Acquire); n > 40 {
			t.Errorf("asked %d times in a minute", n)
		}
	})
}

// A key whose owner died is taken over soon after its lease ends.
func TestAwaitIsThereWhenALeaseEnds(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		dead := w.holder("r1", lease.NewSystemClock())
		acquire(t, dead, aKey)
		dead.Close()
		start := time.Now()
		_, err := w.holder("r2", lease.NewSystemClock()).Await(t.Context(), aKey)
		succeed(t, "await", err)
		if took := time.Since(start); took < ttl || took > ttl+ttl/8 {
			t.Errorf("after %v", took)
		}
	})
}

func TestAwaitGoesOnAfterAGrantThatCameTooLate(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		late := window
		w.faulty.AfterAcquire(func(lease.Result) { time.Sleep(late); late = 0 })
		l, err := w.holder("r1", lease.NewSystemClock()).Await(t.Context(), aKey)
		succeed(t, "await", err)
		want(t, "epoch", l.Epoch(), 2)
	})
}

func TestAwaitEndsWithItsContext(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		w.hold("r1", lease.NewSystemClock())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := w.holder("r2", lease.NewSystemClock()).Await(ctx, aKey)
		wantCode(t, "await", err, lease.CodeHeld)
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v", err)
		}
	})
}

func TestAwaitTellsWhoIsInTheWay(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		first := w.hold("r1", lease.NewSystemClock())
		var told notes
		waiting := holder.WithWaitObserver(func(held lease.HeldError) { told.add(held.Record.Owner) })
		time.AfterFunc(time.Minute, func() { _ = first.Release(context.Background()) })
		_, err := w.holder("r2", lease.NewSystemClock()).Await(t.Context(), aKey, waiting)
		succeed(t, "await", err)
		want(t, "told", told.String(), "r1")
	})
}

func TestAGrantWithoutAnAnswerIsNotCalledUndone(t *testing.T) {
	for what, later := range map[string]leasetest.Fault{
		"refused for load":    {Err: &lease.ExhaustedError{Resource: "calls", Limit: 1}},
		"closed before a try": {DelayBefore: time.Hour},
	} {
		inLiveWorld(t, func(t *testing.T, w *harness) {
			h := w.holder("r1", lease.NewSystemClock())
			w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
			w.faulty.FailAll(leasetest.Acquire, later)
			defer time.AfterFunc(time.Second, h.Close).Stop()
			_, err := h.Acquire(t.Context(), aKey)
			wantCode(t, what, err, lease.CodeOutcomeUnknown)
		})
	}
}

func TestAcquireHonoursRetryAfter(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h, began := w.holder("r1", lease.NewSystemClock()), time.Now()
		limited := &lease.ExhaustedError{RetryAfter: time.Minute}
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{Err: limited})
		_, err := h.Acquire(t.Context(), aKey)
		if took := time.Since(began); err != nil || took < time.Minute || took > 90*time.Second {
			t.Errorf("got %v after %v", err, took)
		}
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{Err: lease.KeepUnknown(lease.ErrOutcomeUnknown, limited)})
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{Err: limited})
		defer time.AfterFunc(2*time.Minute, h.Close).Stop()
		_, err = h.Acquire(t.Context(), "other")
		wantCode(t, "limited after a lost response", err, lease.CodeOutcomeUnknown)
	})
}
