package holder_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// A holder renews all its leases together, in a "round" about every third of the TTL. withLiveHarness runs a
// test in virtual time, with an in-memory store into which w.faulty injects faults.

// wantRequests fails if h sends more than limit requests within d.
func wantRequests(t *testing.T, h *holder.Holder, d time.Duration, limit uint64) {
	t.Helper()
	before := h.Stats().Requests
	time.Sleep(d)
	if got := h.Stats().Requests - before; got > limit {
		t.Errorf("%d requests in %v, want at most %d", got, d, limit)
	}
}

// Twenty leases begin at different times, and each has a failed renewal. They must still end up sharing one
// request.
func TestLeasesShareRounds(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		for i := range 20 {
			l := acquire(t, h, fmt.Sprint(i))
			w.faulty.FailNext(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
			wantCode(t, "renew", l.Renew(t.Context()), lease.CodeUnavailable)
			time.Sleep(ttl / 7)
		}
		wantRequests(t, h, 3*ttl, 11) // ten rounds, and the attachment of the last lease
		assert.Zero(t, h.Stats().Fenced, "fenced")
	})
}

// A grant arrives with one millisecond left, so it must be renewed immediately.
func TestLateGrantDoesNotWaitForTheRound(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		acquire(t, h, "first")
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: window - time.Millisecond})
		held := acquire(t, h, "late").Context()
		time.Sleep(ttl)
		require.NoError(t, context.Cause(held), "held")
	})
}

// The holders' rounds are spread evenly over one interval. After an outage, they must still be spread.
func TestOutageDoesNotSynchroniseHolders(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		const holders = 40
		for i := range holders {
			acquire(t, w.holder("r1", lease.NewSystemClock()), fmt.Sprint(i))
			time.Sleep(ttl / 3 / holders)
		}
		w.faulty.Partition()
		time.Sleep(4 * time.Second)
		w.faulty.Heal()
		time.Sleep(time.Second)
		for range 10 {
			before := w.faulty.Calls(leasetest.RenewSession)
			time.Sleep(ttl / 20)
			if n := w.faulty.Calls(leasetest.RenewSession) - before; n > holders/2 {
				t.Errorf("%d of %d holders renew together, want at most half", n, holders)
			}
		}
	})
}

// A holder has one full batch of leases to renew, and the store is slow, silent, or rejects the batch. The holder must
// not make that worse by sending it over and over.
func TestFullBatchesDoNotAmplifyAnOverload(t *testing.T) {
	for name, c := range map[string]struct {
		fault           leasetest.Fault
		batches, fenced int // the most requests allowed, and the leases that end up fenced
	}{
		"slow":     {fault: leasetest.Fault{DelayAfter: ttl / 4}, batches: 1, fenced: 0},
		"silent":   {fault: leasetest.Fault{DelayBefore: time.Hour}, batches: 10, fenced: lease.MaxBatchRenew},
		"rejected": {fault: leasetest.Fault{Err: &lease.ExhaustedError{}}, batches: 50, fenced: lease.MaxBatchRenew},
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				h := w.holder("r1", lease.NewSystemClock())
				acquireMany(t, h, lease.MaxBatchRenew)
				w.faulty.FailAll(leasetest.BatchRenew, c.fault)
				time.Sleep(3 * ttl)
				assert.LessOrEqual(t, w.faulty.Calls(leasetest.BatchRenew), c.batches, "batches")
				assert.EqualValues(t, c.fenced, h.Stats().Fenced, "fenced")
			})
		})
	}
}

// pausedStore grants and renews everything, like a cluster whose clock is paused.
type pausedStore struct{ lease.Store }

func (pausedStore) Acquire(_ context.Context, r lease.AcquireRequest) (lease.Result, error) {
	return lease.Result{Record: lease.Record{Key: r.Key, Owner: r.Owner, Epoch: 1}, Remaining: r.TTL}, nil
}

func (pausedStore) BatchRenew(_ context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	outcomes := make([]lease.Outcome, len(reqs))
	for i, r := range reqs {
		outcomes[i].Result = lease.Result{Record: lease.Record{Key: r.Key, Owner: r.Owner, Epoch: 1}, Remaining: r.TTL}
	}
	return outcomes, nil
}

// A holder without a session has 40 batches of leases, and every batch hangs. It must have at most 32 in flight. All
// leases are fenced meanwhile, and must resume when the store responds again.
func TestLargeHolderLimitsItsRequestsAndResumes(t *testing.T) {
	testsize.Full(t, "needs many leases")
	withLiveHarness(t, func(t *testing.T, w *harness) {
		const n = 40 * lease.MaxBatchRenew
		w.faulty = leasetest.NewFaulty(pausedStore{})
		w.faulty.FailAll(leasetest.OpenSession, leasetest.Fault{Err: &lease.ExhaustedError{}})
		h := w.holder("r1", lease.NewSystemClock())
		acquireMany(t, h, n)
		w.faulty.FailAll(leasetest.BatchRenew, leasetest.Fault{DelayBefore: time.Hour})
		time.Sleep(ttl)
		const maxBatchesInFlight = 32
		assert.Equal(t, maxBatchesInFlight, w.faulty.Calls(leasetest.BatchRenew), "requests")
		assert.EqualValues(t, n, h.Stats().Fenced, "fenced")
		time.Sleep(ttl / 2)
		w.faulty.FailAll(leasetest.BatchRenew, leasetest.Fault{})
		time.Sleep(ttl)
		assert.EqualValues(t, n, h.Stats().Resumed, "resumed")
	})
}

// Of 20 leases, the 16 in the middle are released. The next round must renew the other four in their original order.
func TestRoundsKeepTheOrderOfGrants(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var keys recorder
		store := &batchRecorder{Store: w.faulty, perKey: map[string]int{}, respond: func(r lease.RenewRequest) error {
			keys.add(r.Key)
			return nil
		}}
		h := newHolder(t, store, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()})
		for _, l := range acquireMany(t, h, 20)[2:18] {
			require.NoError(t, l.Release(t.Context()))
		}
		time.Sleep(ttl / 2)
		assert.Equal(t, "shard/0; shard/1; shard/18; shard/19", keys.String(), "round")
	})
}
