package holder_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover WithSlots(n), which acquires one of the keys testKey/0 to testKey/n-1. withLiveHarness runs
// a test in virtual time, with an in-memory store into which w.faulty injects faults.
//
// Some tests add WithAtLeast(time.Hour), so that a slot that the holder fails to release stays visibly taken. Await
// accepts that option only together with WithWaitForNextRound.

// takeSlots acquires the slots of testKey for another owner, with the given TTLs.
func (w *harness) takeSlots(durations ...time.Duration) {
	for slot, d := range durations {
		_, err := w.memory.Acquire(w.t.Context(), lease.AcquireRequest{
			Key:   fmt.Sprint(testKey, "/", slot),
			Owner: "other",
			TTL:   d,
		})
		require.NoError(w.t, err, "take a slot")
	}
}

// takenSlots counts how many of the first three slots are taken.
func (w *harness) takenSlots() (n int) {
	for slot := range 3 {
		result, err := w.memory.Get(w.t.Context(), lease.GetRequest{Key: fmt.Sprint(testKey, "/", slot)})
		if err == nil && result.Remaining > 0 {
			n++
		}
	}
	return n
}

func TestSimultaneousCallersFillTheSlots(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Millisecond})
		h := w.holder("a", lease.NewSystemClock())
		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() {
				if l, err := h.Acquire(t.Context(), testKey, holder.WithSlots(3)); err != nil || l.Epoch() != 1 {
					t.Errorf("Acquire = %v, want a slot at epoch 1", err)
				}
			})
		}
		wg.Wait()
		_, err := h.Acquire(t.Context(), testKey, holder.WithSlots(3))
		wantCode(t, "a fourth caller", err, lease.CodeHeld)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err = h.Await(ctx, testKey, holder.WithSlots(3))
		wantCode(t, "a waiter", err, lease.CodeHeld)
	})
}

func TestWaiterTakesTheFirstFreeSlot(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.takeSlots(time.Hour, time.Second, time.Minute)
		l, err := w.holder("a", lease.NewSystemClock()).Await(t.Context(), testKey, holder.WithSlots(3))
		require.NoError(t, err, "await")
		assert.EqualValues(t, 1, l.Slot(), "slot")
		assert.Equal(t, testKey+"/1", l.Key(), "key")
		time.Sleep(61 * time.Second)
		assert.NotContains(t, history(t, w.memory, testKey+"/2"), "acquire:2", "a slot that became free later")
	})
}

// slowGrants makes slot 0 win when several slots are granted to a waiter. It delays that slot's response by a second.
// It holds back the response for any other slot until the holder cancels that wait, and then returns it with err.
type slowGrants struct {
	lease.Store
	err error
}

func (s slowGrants) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Store.Acquire(ctx, req)
	if err != nil || req.Wait < time.Second {
		return result, err
	}
	if req.Key == testKey+"/0" {
		time.Sleep(time.Second)
		return result, nil
	}
	<-ctx.Done()
	return result, s.err
}

// All three slots become free together, and all are granted to the waiter. It must release two, whether or not
// their responses arrive. WithAtLeast applies only to the slot that it keeps.
func TestWaiterKeepsOneSlot(t *testing.T) {
	for name, err := range map[string]error{"surplus": nil, "unknown": lease.ErrOutcomeUnknown} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				w.takeSlots(time.Second, time.Second, time.Second)
				h := newHolder(t, slowGrants{w.memory, err}, holder.Config{
					Owner: "a",
					TTL:   ttl,
					Clock: lease.NewSystemClock(),
				})
				l, err := h.Await(t.Context(), testKey, holder.WithSlots(3), holder.WithAtLeast(time.Hour),
					holder.WithWaitForNextRound())
				require.NoError(t, err, "await")
				assert.Equal(t, 1, w.takenSlots(), "taken")
				assert.EqualValues(t, 1, h.Stats().Acquired, "reported grants")
				require.NoError(t, l.Release(t.Context()))
				assert.Equal(t, 1, w.takenSlots(), "taken after the release")
			})
		})
	}
}

// A slot is granted, but the response never arrives. If a later request gets through, the holder releases the
// slot and reports "unavailable". If those responses are lost too, the slot stays taken and the outcome is
// unknown.
func TestSlotAcquireWithLostResponse(t *testing.T) {
	for code, taken := range map[lease.Code]int{lease.CodeUnavailable: 0, lease.CodeOutcomeUnknown: 1} {
		withLiveHarness(t, func(t *testing.T, w *harness) {
			w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour})
			w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{LoseResponse: code == lease.CodeOutcomeUnknown})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := w.holder("a", lease.NewSystemClock()).Acquire(ctx, testKey, holder.WithSlots(3))
			wantCode(t, "acquire", err, code)
			assert.Equal(t, taken, w.takenSlots(), "taken")
		})
	}
}

// While the work runs in slot 0, another owner takes that slot. Run must restart the work in slot 1.
func TestRunReacquiresAnotherSlot(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var slots []int
		h := w.holder("a", lease.NewSystemClock())
		require.NoError(t, h.Run(t.Context(), testKey, func(ctx context.Context, l *holder.Lease) error {
			slots = append(slots, l.Slot())
			if len(slots) == 1 {
				_, err := w.memory.Release(ctx, lease.ReleaseRequest{Key: l.Key(), Owner: "a", Epoch: l.Epoch()})
				require.NoError(t, err, "release at the store")
				w.takeSlots(time.Hour)
				<-ctx.Done()
			}
			return nil
		}, holder.WithSlots(2), holder.WithReacquire()))
		assert.Equal(t, "[0 1]", fmt.Sprint(slots), "slots")
	})
}

// The third key leaves room for the suffix "/9", but 11 slots need "/10".
func TestSlotLimits(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		for key, n := range map[string]int{
			"none":                                   0,
			"many":                                   holder.MaxSlots + 1,
			strings.Repeat("k", lease.MaxKeyBytes-2): 11,
		} {
			_, err := w.holder("a", lease.NewSystemClock()).Acquire(t.Context(), key, holder.WithSlots(n))
			wantCode(t, fmt.Sprint(n, " slots"), err, lease.CodeInvalid)
		}
	})
}

// Both slots are granted to the waiter. Releasing the surplus slot takes so long that the kept one, which nobody
// renews, is fenced meanwhile. Await must not return that lease, but wait again.
func TestSlotThatEndedMeanwhileIsNotReturned(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.takeSlots(time.Second, time.Second)
		w.faulty.FailNext(leasetest.Release, leasetest.Fault{DelayAfter: time.Hour})
		h := newHolder(t, w.faulty, holder.Config{
			Owner:   "a",
			TTL:     2 * time.Second,
			Renewal: holder.Manual,
			Clock:   lease.NewSystemClock(),
		})
		w.faulty.FailAll(leasetest.Acquire, leasetest.Fault{DelayAfter: 100 * time.Millisecond})
		l, err := h.Await(t.Context(), testKey, holder.WithSlots(2), holder.WithAtLeast(time.Hour),
			holder.WithWaitForNextRound())
		require.NoError(t, err, "await")
		require.NoError(t, l.Check())
		time.Sleep(400 * time.Millisecond) // the margin of the fenced slot
		assert.Equal(t, 1, w.takenSlots(), "taken")
	})
}
