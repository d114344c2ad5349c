package holder_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests follow one lease through its life. withHarness gives them an in-memory store and manual clocks,
// which only w.advance moves. w.hold acquires testKey with a new holder, and w.record reads it from the store.
// The TTL is 10 s and the margin 2 s, which leaves a "window" of 8 s until the deadline. fence(err) formats why
// a lease is not held, as "reason, cause". history lists the store's operations as "operation:epoch".

func TestLeaseIsHeldUntilDeadline(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		assert.EqualValues(t, 1, l.Epoch(), "epoch")
		assert.Equal(t, window, l.Remaining(), "remaining")
		w.advance(window - 1)
		assert.NoError(t, l.Check(), "a nanosecond before")
		assert.True(t, l.Held(), "held")
		assert.EqualValues(t, 1, l.Remaining(), "remaining")
		w.advance(1)
		assert.Equal(t, "lease_expired_locally, expired", fence(l.Check()), "at the deadline")
		assert.False(t, l.Held(), "held")
		assert.Zero(t, l.Remaining(), "remaining")
		if w.record().Remaining <= 0 {
			t.Error("the lease expired in the store before the holder was fenced")
		}
	})
}

func TestRenewExtendsDeadlineAndKeepsEpoch(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		w.advance(3 * time.Second)
		require.NoError(t, l.Renew(t.Context()))
		assert.EqualValues(t, 1, l.Epoch(), "epoch")
		assert.Equal(t, window, l.Remaining(), "remaining")
		assert.Equal(t, ttl, w.record().Remaining, "remaining at the store")
	})
}

func TestOutageFencesAtDeadlineAndRenewResumes(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		first := l.Context()
		w.advance(5 * time.Second)
		w.faulty.Partition()
		wantCode(t, "renew in the outage", l.Renew(t.Context()), lease.CodeUnavailable)
		assert.True(t, l.Held(), "held in the outage")
		w.advance(3500 * time.Millisecond) // to 8.5 s: past the deadline, but before the expiry
		assert.Equal(t, "lease_expired_locally, unreachable", fence(l.Check()), "after the deadline")
		assert.Equal(t, "lease_expired_locally, unreachable", fence(context.Cause(first)), "cause of the context")
		w.faulty.Heal()
		require.NoError(t, l.Renew(t.Context()), "renew before expiry")
		assert.NoError(t, l.Check(), "resumed")
		assert.EqualValues(t, 1, l.Epoch(), "epoch")
		if first.Err() == nil || l.Context().Err() != nil || l.Context() == first {
			t.Error("want the old context canceled and a new, live one")
		}
	})
}

func TestRenewAfterExpiryLosesLeasePermanently(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		w.faulty.Partition()
		w.advance(ttl + 500*time.Millisecond)
		w.faulty.Heal()
		wantCode(t, "renew", l.Renew(t.Context()), lease.CodeLost)
		assert.Equal(t, "lease_lost, expired", fence(l.Check()), "check")
		calls := w.faulty.Calls(leasetest.Renew)
		assert.Equal(t, "lease_lost, expired", fence(l.Renew(t.Context())), "renew again")
		assert.Equal(t, "lease_lost, expired", fence(l.Forget(t.Context())), "forget")
		require.NoError(t, l.Release(t.Context()), "release of a lost lease")
		assert.Equal(t, "lease_lost, expired", fence(l.Check()), "check after release")
		assert.Equal(t, calls, w.faulty.Calls(leasetest.Renew), "renewals of a lost lease")
		assert.Zero(t, w.faulty.Calls(leasetest.Release), "releases of a lost lease")
	})
}

func TestTakeoverAfterExpiry(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		a := w.hold("r1", w.replicaClock())
		w.advance(ttl + 1)
		b := w.hold("r2", w.replicaClock())
		assert.EqualValues(t, 2, b.Epoch(), "next owner's epoch")
		assert.Equal(t, "lease_expired_locally, expired", fence(a.Check()), "former owner")
		wantCode(t, "former owner's renewal", a.Renew(t.Context()), lease.CodeLost)
		assert.Equal(t, "lease_lost, superseded", fence(a.Check()), "former owner")
		require.NoError(t, b.Check(), "next owner")
		_, err := w.holder("r3", w.replicaClock()).Acquire(t.Context(), testKey)
		held, ok := errors.AsType[*lease.HeldError](err)
		if !ok || held.Record.Owner != "r2" || held.Record.Epoch != 2 {
			t.Errorf("third Acquire = %v, want held by r2 at epoch 2", err)
		}
	})
}

// This shows a documented limitation: if a holder's clock stops, only the store can tell it that the lease is
// lost.
func TestFrozenClockMissesTakeoverUntilRenew(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		frozen := leasetest.NewManualClock(time.Now())
		a := w.hold("r1", frozen)
		w.advance(ttl + 1)
		assert.EqualValues(t, 2, w.hold("r2", w.replicaClock()).Epoch(), "next owner's epoch")
		assert.True(t, a.Held(), "held on the frozen clock")
		wantCode(t, "former owner's renewal", a.Renew(t.Context()), lease.CodeLost)
		assert.Equal(t, "lease_lost, superseded", fence(a.Check()), "after the renewal")
	})
}

func TestReleaseFencesFirstAndIsIdempotent(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		a := w.hold("r1", w.replicaClock())
		work := a.Context()
		require.NoError(t, a.Release(t.Context()))
		assert.Equal(t, "lease_released, released", fence(a.Check()), "check")
		assert.Equal(t, "lease_released, released", fence(context.Cause(work)), "context")
		assert.Equal(t, "lease_released, released", fence(context.Cause(a.Context())), "a later context")
		b := w.hold("r2", w.replicaClock())
		assert.EqualValues(t, 2, b.Epoch(), "next owner's epoch")
		require.NoError(t, a.Release(t.Context()), "release again")
		assert.Equal(t, "lease_released, released", fence(a.Renew(t.Context())), "renew")
		require.NoError(t, b.Check(), "next owner")
		assert.Equal(t, "acquire:1 release:1 acquire:2", history(t, w.memory, testKey), "history")
	})
}

func TestReleaseDuringOutageFencesAndCanBeRetried(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		var changes recorder
		a := acquire(t, w.holder("r1", w.replicaClock(), changes.states), testKey)
		w.faulty.Partition()
		wantCode(t, "release", a.Release(t.Context()), lease.CodeUnavailable)
		assert.Equal(t, "lease_released, released", fence(a.Check()), "check")
		w.faulty.Heal()
		assert.Equal(t, "lease_released, released", fence(a.Renew(t.Context())), "renew")
		assert.Equal(t, "lease_released, released", fence(a.Forget(t.Context())), "forget")
		assert.Zero(t, w.faulty.Calls(leasetest.Renew)+w.faulty.Calls(leasetest.Forget), "requests sent")
		_, err := w.holder("r2", w.replicaClock()).Acquire(t.Context(), testKey)
		wantCode(t, "next owner", err, lease.CodeHeld)
		require.NoError(t, a.Release(t.Context()), "release again")
		assert.EqualValues(t, 2, w.hold("r2", w.replicaClock()).Epoch(), "next owner's epoch")
		calls := w.faulty.Calls(leasetest.Release)
		require.NoError(t, a.Release(t.Context()), "release once more")
		assert.Zero(t, w.faulty.Calls(leasetest.Release)-calls, "requests sent")
		synctest.Wait()
		assert.Equal(t, "held; releasing; released", changes.String(), "changes")
	})
}

func TestFailedReleaseLeavesLeaseToExpire(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		a := w.hold("r1", w.replicaClock())
		w.faulty.Partition()
		wantCode(t, "release", a.Release(t.Context()), lease.CodeUnavailable)
		w.faulty.Heal()
		w.advance(ttl)
		assert.EqualValues(t, 2, w.hold("r2", w.replicaClock()).Epoch(), "next owner's epoch")
		require.NoError(t, a.Release(t.Context()), "release after a takeover")
		assert.Equal(t, "acquire:1 acquire:2", history(t, w.memory, testKey), "history")
	})
}

// The holder's clock jumps ahead between the grant and its arrival. The store's clock does not, so the key stays
// blocked unless the holder releases it. changes records the calls of OnChange, which must never see this lease.
func TestGrantReceivedAfterDeadlineIsReleased(t *testing.T) {
	for _, late := range []time.Duration{window, ttl, ttl + time.Second} {
		withHarness(t, func(t *testing.T, w *harness) {
			slow := w.replicaClock()
			w.faulty.AfterAcquire(func(lease.Result) { slow.Advance(late) })
			var changes recorder
			h := w.holder("r1", slow, changes.states)
			_, err := h.Acquire(t.Context(), testKey)
			wantCode(t, "acquire", err, lease.CodeLost)
			synctest.Wait()
			assert.Empty(t, changes.String(), "changes")
			assert.Equal(t, "acquire:1 release:1", history(t, w.memory, testKey), "history")
			assert.Zero(t, h.Stats().Leases, "leases")
			w.faulty.AfterAcquire(nil)
			assert.EqualValues(t, 2, w.hold("r2", w.replicaClock()).Epoch(), "next owner's epoch")
		})
	}
}

// The grant arrives one nanosecond before its deadline.
func TestGrantWithTimeLeftIsKept(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		slow := w.replicaClock()
		// A renewal would change Remaining.
		w.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		w.faulty.AfterAcquire(func(lease.Result) { slow.Advance(window - 1) })
		assert.EqualValues(t, 1, w.hold("r1", slow).Remaining(), "remaining")
	})
}

// Forget declares the key's data erased up to the current epoch. That epoch is the "floor", which later owners see.
func TestForgetNeedsAHeldLeaseAndRaisesTheFloor(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		assert.Zero(t, l.ForgottenAtEpoch(), "floor before")
		require.NoError(t, l.Forget(t.Context()))
		assert.EqualValues(t, 1, l.ForgottenAtEpoch(), "floor")
		assert.EqualValues(t, 1, w.record().Record.ForgottenAtEpoch, "floor at the store")
		assert.Equal(t, window, l.Remaining(), "remaining after forget")
		w.advance(window)
		calls := w.faulty.Calls(leasetest.Forget)
		assert.Equal(t, "lease_expired_locally, expired", fence(l.Forget(t.Context())), "a fenced holder")
		assert.Zero(t, w.faulty.Calls(leasetest.Forget)-calls, "requests sent")
		w.advance(margin + 1)
		next := w.hold("r2", w.replicaClock())
		assert.EqualValues(t, 2, next.Epoch(), "next owner's epoch")
		assert.EqualValues(t, 1, next.ForgottenAtEpoch(), "next owner's floor")
		assert.EqualValues(t, 1, w.record().Record.ForgottenAtEpoch, "floor at the store")
	})
}

// The next renewal reports a forget whose response was lost, or one by an operator.
func TestRenewUpdatesForgottenAtEpoch(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		l := acquire(t, w.holder("r1", lease.NewSystemClock()), testKey)
		w.faulty.FailNext(leasetest.Forget, leasetest.Fault{LoseResponse: true})
		wantCode(t, "forget", l.Forget(t.Context()), lease.CodeOutcomeUnknown)
		synctest.Wait()
		time.Sleep(time.Second)
		assert.EqualValues(t, 1, l.ForgottenAtEpoch(), "floor")
	})
}

// w.advance does not move this holder's clock, so the holder still sends the forget after its lease has expired.
func TestForgetDetectsLostLease(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", leasetest.NewManualClock(time.Now()))
		w.advance(ttl)
		wantCode(t, "forget", l.Forget(t.Context()), lease.CodeLost)
		assert.Equal(t, "lease_lost, expired", fence(l.Check()), "check")
	})
}

func TestContextOfFencedLeaseIsCanceled(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		w.advance(window)
		assert.Equal(t, "lease_expired_locally, expired", fence(context.Cause(l.Context())),
			"context created after the fence")
	})
}

func TestLeaseKeyOwnerAndAttributes(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		attributes := map[string]string{"addr": "10.0.0.7:80"}
		l := acquire(t, w.holder("r1", w.replicaClock(), func(c *holder.Config) { c.Attributes = attributes }), testKey)
		assert.Equal(t, testKey+" of r1", l.Key()+" of "+l.Owner(), "key and owner")
		assert.Equal(t, "10.0.0.7:80", w.record().Record.Attributes["addr"], "attributes at the store")
	})
}

func TestRenewIgnoresResponseForAnotherGrant(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		h := newHolder(t, foreignRecordStore{w.memory}, holder.Config{
			Owner:  "r1",
			TTL:    ttl,
			Margin: margin,
			Clock:  w.replicaClock(),
		})
		l := acquire(t, h, testKey)
		w.advance(time.Second)
		wantCode(t, "renew", l.Renew(t.Context()), lease.CodeOutcomeUnknown)
		assert.Equal(t, window-time.Second, l.Remaining(), "remaining")
	})
}

// foreignRecordStore responds to renewals with another owner's record.
type foreignRecordStore struct{ lease.Store }

func (f foreignRecordStore) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	result, err := f.Store.Renew(ctx, req)
	result.Record.Owner = "r2"
	return result, err
}

// Check is called before every write.
func BenchmarkCheck(b *testing.B) {
	h, err := holder.New(leasetest.NewMemory(holder.NewClock()), holder.Config{Owner: "r1", TTL: time.Hour})
	require.NoError(b, err)
	defer h.Close()
	l, err := h.Acquire(b.Context(), testKey)
	require.NoError(b, err)
	for b.Loop() {
		if err := l.Check(); err != nil {
			b.Fatal(err)
		}
	}
}
