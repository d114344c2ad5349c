package holder_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func manual(c *holder.Config) { c.Renewal = holder.Manual }

// Work that hangs loses its lease at the deadline, and is told, however long its process lives.
func TestAManualLeaseLastsAsLongAsItIsRenewed(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var seen notes
		l := acquire(t, w.holder("r1", lease.NewSystemClock(), manual, seen.states), aKey)
		work := l.Context()
		for range 10 {
			time.Sleep(ttl / 3)
			succeed(t, "renew", l.Renew(t.Context()))
		}
		want(t, "only the owner renews", w.faulty.Calls(leasetest.Renew), 10)
		time.Sleep(window - time.Nanosecond)
		succeed(t, "just before the deadline", l.Check())
		time.Sleep(time.Nanosecond)
		want(t, "held at the deadline", l.Held(), false)
		want(t, "at the deadline", fence(context.Cause(work)), "lease_expired_locally, expired")
		succeed(t, "a renewal before the store's end", l.Renew(t.Context()))
		succeed(t, "is held again", l.Check())
		time.Sleep(ttl)
		wantCode(t, "a renewal after it", l.Renew(t.Context()), lease.CodeLost)
		want(t, "then", fence(l.Check()), "lease_lost, expired")
		want(t, "renewals in all", w.faulty.Calls(leasetest.Renew), 12)
		synctest.Wait()
		want(t, "changes", seen.String(), "held; fenced; held; fenced; lost")
	})
}

// A manual renewal that fails is not repeated by the holder.
func TestAManualRenewalThatFailsIsLeftToItsOwner(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		l := acquire(t, w.holder("r1", lease.NewSystemClock(), manual), aKey)
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		wantCode(t, "renew", l.Renew(t.Context()), lease.CodeUnavailable)
		time.Sleep(window - time.Nanosecond)
		succeed(t, "check", l.Check())
		want(t, "tries", w.faulty.Calls(leasetest.Renew), 1)
		time.Sleep(time.Nanosecond)
		want(t, "at the deadline", fence(l.Check()), "lease_expired_locally, unreachable")
	})
}

// Run takes the key up again after work that did not renew it, and no renewal goes on under the work.
func TestRunWithManualRenewals(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), manual)
		runs, renewed := 0, 0
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		err := h.Run(ctx, aKey, func(ctx context.Context, l *holder.Lease) error {
			runs++
			before := w.faulty.Calls(leasetest.Renew)
			if runs == 3 {
				return nil
			}
			<-ctx.Done()
			renewed += w.faulty.Calls(leasetest.Renew) - before
			return nil
		}, holder.WithReacquire())
		succeed(t, "run", err)
		want(t, "runs", runs, 3)
		want(t, "renewals under the work", renewed, 0)
		want(t, "epoch, which nobody else had", w.record().Record.Epoch, 1)
	})
}
