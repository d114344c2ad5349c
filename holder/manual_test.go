package holder_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// With manual renewal, the holder renews a lease only when its work calls Renew. In these tests, window is how long a
// lease is held without a renewal: the TTL less the margin. fence formats a FencedError as "reason, cause", and
// w.faulty is the store, which counts calls and can fail them.

func manual(c *holder.Config) { c.Renewal = holder.Manual }

// Work that hangs is fenced at the deadline, even though its process is alive.
func TestManualLeaseLastsAsLongAsItIsRenewed(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var seen recorder
		l := acquire(t, w.holder("r1", lease.NewSystemClock(), manual, seen.states), testKey)
		work := l.Context()
		for range 10 {
			time.Sleep(ttl / 3)
			require.NoError(t, l.Renew(t.Context()))
		}
		assert.Equal(t, 10, w.faulty.Calls(leasetest.Renew), "only the owner renews")

		// The work stops renewing, and the lease is fenced exactly at its deadline.
		time.Sleep(window - time.Nanosecond)
		require.NoError(t, l.Check(), "just before the deadline")
		time.Sleep(time.Nanosecond)
		assert.False(t, l.Held(), "held at the deadline")
		assert.Equal(t, "lease_expired_locally, expired", fence(context.Cause(work)), "at the deadline")

		// A renewal within the margin resumes the lease. One after the expiry finds it lost.
		require.NoError(t, l.Renew(t.Context()), "renew before expiry")
		require.NoError(t, l.Check(), "check after resuming")
		time.Sleep(ttl)
		wantCode(t, "renew after expiry", l.Renew(t.Context()), lease.CodeLost)
		assert.Equal(t, "lease_lost, expired", fence(l.Check()), "after the renewal")
		assert.Equal(t, 12, w.faulty.Calls(leasetest.Renew), "total renewals")
		synctest.Wait()
		assert.Equal(t, "held; fenced; held; fenced; lost", seen.String(), "changes")
	})
}

func TestManualRenewalIsNotRetried(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		l := acquire(t, w.holder("r1", lease.NewSystemClock(), manual), testKey)
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		wantCode(t, "renew", l.Renew(t.Context()), lease.CodeUnavailable)
		time.Sleep(window - time.Nanosecond)
		require.NoError(t, l.Check())
		assert.Equal(t, 1, w.faulty.Calls(leasetest.Renew), "attempts")
		time.Sleep(time.Nanosecond)
		assert.Equal(t, "lease_expired_locally, unreachable", fence(l.Check()), "at the deadline")
	})
}

// The first two runs of the work never renew, and so are fenced. Run must renew the lease between the runs, which
// resumes it at the same epoch, but never while the work runs.
func TestRunWithManualRenewals(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), manual)
		runs, renewed := 0, 0
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		err := h.Run(ctx, testKey, func(ctx context.Context, l *holder.Lease) error {
			runs++
			before := w.faulty.Calls(leasetest.Renew)
			if runs == 3 {
				return nil
			}
			<-ctx.Done()
			renewed += w.faulty.Calls(leasetest.Renew) - before
			return nil
		}, holder.WithReacquire())
		require.NoError(t, err, "run")
		assert.Equal(t, 3, runs, "runs")
		assert.Zero(t, renewed, "renewals while the work runs")
		assert.EqualValues(t, 1, w.record().Record.Epoch, "epoch")
	})
}
