package holder_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// takeSlots has another owner take the slots of aKey for these durations.
func (w *harness) takeSlots(durations ...time.Duration) {
	for slot, d := range durations {
		_, err := w.memory.Acquire(w.t.Context(), lease.AcquireRequest{Key: fmt.Sprint(aKey, "/", slot), Owner: "other", TTL: d})
		succeed(w.t, "take a slot", err)
	}
}

// takenSlots counts how many of the first three slots are taken.
func (w *harness) takenSlots() (n int) {
	for slot := range 3 {
		result, err := w.memory.Get(w.t.Context(), lease.GetRequest{Key: fmt.Sprint(aKey, "/", slot)})
		if err == nil && result.Remaining > 0 {
			n++
		}
	}
	return n
}

func TestSimultaneousCallersFillTheSlots(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Millisecond})
		h := w.holder("a", lease.NewSystemClock())
		var joined sync.WaitGroup
		for range 3 {
			joined.Go(func() {
				if l, err := h.Acquire(t.Context(), aKey, holder.WithSlots(3)); err != nil || l.Epoch() != 1 {
					t.Errorf("not the first grant of a slot: %v", err)
				}
			})
		}
		joined.Wait()
		_, err := h.Acquire(t.Context(), aKey, holder.WithSlots(3))
		wantCode(t, "a fourth caller", err, lease.CodeHeld)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err = h.Await(ctx, aKey, holder.WithSlots(3))
		wantCode(t, "a waiter", err, lease.CodeHeld)
	})
}

func TestAWaiterTakesTheFirstFreeSlot(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		w.takeSlots(time.Hour, time.Second, time.Minute)
		l, err := w.holder("a", lease.NewSystemClock()).Await(t.Context(), aKey, holder.WithSlots(3))
		succeed(t, "await", err)
		want(t, "slot", l.Slot(), 1)
		want(t, "key", l.Key(), aKey+"/1")
		time.Sleep(61 * time.Second)
		want(t, "a slot that became free later", strings.Contains(history(t, w.memory, aKey+"/2"), "acquire:2"), false)
	})
}

// slowGrants delays the response to a long wait. That of any slot but 0 arrives, or is replaced with
// err, once the wait is cancelled.
type slowGrants struct {
	lease.Store
	err error
}

func (s slowGrants) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Store.Acquire(ctx, req)
	if err != nil || req.Wait < time.Second {
		return result, err
	}
	if req.Key == aKey+"/0" {
		time.Sleep(time.Second)
		return result, nil
	}
	<-ctx.Done()
	return result, s.err
}

func TestAWaiterKeepsOneSlot(t *testing.T) {
	for name, err := range map[string]error{"surplus": nil, "unknown": lease.ErrOutcomeUnknown} {
		t.Run(name, func(t *testing.T) {
			inLiveWorld(t, func(t *testing.T, w *harness) {
				w.takeSlots(time.Second, time.Second, time.Second)
				h := newHolder(t, slowGrants{w.memory, err}, holder.Config{Owner: "a", TTL: ttl, Clock: lease.NewSystemClock()})
				l, err := h.Await(t.Context(), aKey, holder.WithSlots(3), holder.WithAtLeast(time.Hour), holder.WithWaitForNextRound())
				succeed(t, "await", err)
				want(t, "taken", w.takenSlots(), 1)
				want(t, "reported grants", h.Stats().Acquired, 1)
				succeed(t, "release", l.Release(t.Context()))
				want(t, "taken after the release", w.takenSlots(), 1)
			})
		})
	}
}

func TestASlotWhoseResponseWasLost(t *testing.T) {
	for code, taken := range map[lease.Code]int{lease.CodeUnavailable: 0, lease.CodeOutcomeUnknown: 1} {
		inLiveWorld(t, func(t *testing.T, w *harness) {
			w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour})
			w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{LoseResponse: code == lease.CodeOutcomeUnknown})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := w.holder("a", lease.NewSystemClock()).Acquire(ctx, aKey, holder.WithSlots(3))
			wantCode(t, "acquire", err, code)
			want(t, "taken", w.takenSlots(), taken)
		})
	}
}

func TestRunReacquiresAnotherSlot(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var slots []int
		succeed(t, "run", w.holder("a", lease.NewSystemClock()).Run(t.Context(), aKey, func(ctx context.Context, l *holder.Lease) error {
			if slots = append(slots, l.Slot()); len(slots) == 1 {
				_, err := w.memory.Release(ctx, lease.ReleaseRequest{Key: l.Key(), Owner: "a", Epoch: l.Epoch()})
				succeed(t, "release at the store", err)
				w.takeSlots(time.Hour)
				<-ctx.Done()
			}
			return nil
		}, holder.WithSlots(2), holder.WithReacquire()))
		want(t, "slots", fmt.Sprint(slots), "[0 1]")
	})
}

func TestSlotLimits(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		for key, n := range map[string]int{"none": 0, "many": holder.MaxSlots + 1, strings.Repeat("k", lease.MaxKeyBytes-2): 11} {
			_, err := w.holder("a", lease.NewSystemClock()).Acquire(t.Context(), key, holder.WithSlots(n))
			wantCode(t, fmt.Sprint(n, " slots"), err, lease.CodeInvalid)
		}
	})
}

// The winning slot can end while the call is still releasing the others.
func TestASlotThatEndedMeanwhileIsNotReturned(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		w.takeSlots(time.Second, time.Second)
		w.faulty.FailNext(leasetest.Release, leasetest.Fault{DelayAfter: time.Hour})
		h := newHolder(t, w.faulty, holder.Config{Owner: "a", TTL: 2 * time.Second, Renewal: holder.Manual, Clock: lease.NewSystemClock()})
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayAfter: 100 * time.Millisecond})
		l, err := h.Await(t.Context(), aKey, holder.WithSlots(2), holder.WithAtLeast(time.Hour), holder.WithWaitForNextRound())
		succeed(t, "await", err)
		succeed(t, "check", l.Check())
		want(t, "taken", w.takenSlots(), 1)
	})
}
