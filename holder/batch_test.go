package holder_test

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover holders with many leases. withLiveHarness runs a test in virtual time, with an in-memory
// store into which w.faulty injects faults. The TTL is 10 s and the margin 2 s, which leaves a "window" of 8 s
// until the deadline. fence(err) formats why a lease is not held, as "reason, cause".

// acquireMany acquires the n keys shard/0, shard/1 and so on.
func acquireMany(t *testing.T, h *holder.Holder, n int) []*holder.Lease {
	t.Helper()
	leases := make([]*holder.Lease, n)
	for i := range leases {
		leases[i] = acquire(t, h, fmt.Sprintf("shard/%d", i))
	}
	return leases
}

// 10,000 leases need few requests, little memory and no goroutine per lease.
func TestManyLeasesUseFewResources(t *testing.T) {
	const seconds = 30
	n := 10_000
	if testing.Short() {
		n = 2000
	}
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		before := heapInUse()
		goroutines := runtime.NumGoroutine()
		storeAlone := leasetest.NewMemory(lease.NewSystemClock())
		leases := acquireMany(t, h, n)
		after := heapInUse()

		// The heap has grown by the memory of both the holder and its store. To subtract the store's part, put the same
		// leases in a store without a holder.
		for _, l := range leases {
			req := lease.AcquireRequest{Key: l.Key(), Owner: "r1", TTL: ttl, RequestID: l.Key()}
			_, err := storeAlone.Acquire(t.Context(), req)
			require.NoError(t, err, "acquire")
		}
		holderAndStoreBytes := int(after - before)
		storeBytes := int(heapInUse() - after)
		bytesPerLease := (holderAndStoreBytes - storeBytes) / n

		extraGoroutines := runtime.NumGoroutine() - goroutines
		requests := h.Stats().Requests
		time.Sleep(seconds * time.Second)
		rate := float64(h.Stats().Requests-requests) / seconds
		t.Logf("%d leases: %.1f requests/s, about %d bytes each, %d extra goroutines",
			n, rate, bytesPerLease, extraGoroutines)
		if rate > 1 || bytesPerLease > 1000 || extraGoroutines > 0 {
			t.Errorf("want at most 1 request/s, 1000 bytes per lease and no extra goroutines")
		}
		for _, l := range leases {
			require.NoError(t, l.Check())
		}
		runtime.KeepAlive(storeAlone)
	})
}

func heapInUse() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// Leases survive an outage shorter than their window, and then the loss of every other response.
func TestManyLeasesSurviveOutage(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		leases := acquireMany(t, w.holder("r1", lease.NewSystemClock()), testsize.Pick(3000, lease.MaxBatchRenew+100))
		time.Sleep(ttl)
		w.faulty.Partition()
		// The last renewal may be a third of the TTL old. Leave another tenth for jitter and the retry.
		time.Sleep(window - ttl/3 - ttl/10)
		w.faulty.Heal()
		time.Sleep(2 * time.Second)
		for range 50 {
			w.faulty.FailNext(leasetest.BatchRenew, leasetest.Fault{LoseResponse: true})
			w.faulty.FailNext(leasetest.BatchRenew, leasetest.Fault{})
		}
		time.Sleep(2 * ttl)
		for _, l := range leases {
			require.NoError(t, l.Check())
		}
	})
}

// batchRecorder is a store that records batch renewals.
type batchRecorder struct {
	lease.Store
	mu      sync.Mutex
	sizes   []int                          // of successful batches
	perKey  map[string]int                 // requests in flight
	overlap bool                           // a key has been in two requests at once
	respond func(lease.RenewRequest) error // optionally fails a renewal
}

func (r *batchRecorder) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	r.mu.Lock()
	for _, req := range reqs {
		r.perKey[req.Key]++
		if r.perKey[req.Key] > 1 {
			r.overlap = true
		}
	}
	r.mu.Unlock()
	time.Sleep(10 * time.Millisecond)
	outcomes, err := r.Store.BatchRenew(ctx, reqs)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		r.sizes = append(r.sizes, len(reqs))
	}
	for i, req := range reqs {
		r.perKey[req.Key]--
		if err == nil && r.respond != nil {
			if err := r.respond(req); err != nil {
				outcomes[i] = lease.Outcome{Err: err}
			}
		}
	}
	return outcomes, err
}

// The store refuses sessions, so each lease needs its own renewal about every third of a TTL: at least 8 in three TTLs.
func TestRenewalsAreBatchedWithoutASession(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.faulty.FailAll(leasetest.OpenSession, leasetest.Fault{Err: &lease.ExhaustedError{}})
		store := &batchRecorder{Store: w.faulty, perKey: map[string]int{}}
		h := newHolder(t, store, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()})
		n := testsize.Pick(2500, lease.MaxBatchRenew+100)
		acquireMany(t, h, n)
		time.Sleep(3 * ttl)
		h.Close()
		total, largest := 0, 0
		for _, size := range store.sizes {
			total, largest = total+size, max(largest, size)
		}
		if largest > lease.MaxBatchRenew || total < 8*n || len(store.sizes) > 100 {
			t.Errorf("%d renewals in %d batches of at most %d, want 8 or more per lease in at most 100 batches within MaxBatchRenew",
				total, len(store.sizes), largest)
		}
		assert.False(t, store.overlap, "concurrent requests for one lease")
		if stats := h.Stats(); int(stats.Renewed) < total || stats.Failed != 0 {
			t.Errorf("Stats() = %+v, want at least %d renewals and no failures", stats, total)
		}
	})
}

// batchOnlyStore sends even a single renewal as a batch.
type batchOnlyStore struct{ lease.Store }

func (s batchOnlyStore) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	outcomes, err := s.BatchRenew(ctx, []lease.RenewRequest{req})
	if err != nil {
		return lease.Result{}, err
	}
	return outcomes[0].Result, outcomes[0].Err
}

// In every batch, shard/7 is reported as lost to a newer epoch, and the outcome of shard/8 as unknown. The first must
// be lost, and the second must run into its deadline. The other 48 must stay held.
func TestBatchLossAffectsOnlyOneLease(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		store := &batchRecorder{Store: w.faulty, perKey: map[string]int{}}
		h := newHolder(t, batchOnlyStore{store}, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()})
		leases := acquireMany(t, h, 50)
		lost := &lease.LostError{Record: lease.Record{Key: "shard/7", Epoch: 2}}
		store.mu.Lock()
		store.respond = func(req lease.RenewRequest) error {
			switch req.Key {
			case "shard/7":
				return lost
			case "shard/8":
				return lease.ErrOutcomeUnknown
			}
			return nil
		}
		store.mu.Unlock()
		time.Sleep(window + time.Second)
		for i, l := range leases {
			want := "<nil>"
			switch i {
			case 7:
				want = "lease_lost, superseded"
			case 8:
				want = "lease_expired_locally, unreachable"
			}
			assert.Equal(t, want, fence(l.Check()), l.Key())
		}
	})
}

// truncatingStore omits the first outcome of each batch.
type truncatingStore struct{ lease.Store }

func (f truncatingStore) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	outcomes, err := f.Store.BatchRenew(ctx, reqs)
	return outcomes[1:], err
}

// A response with too few outcomes cannot be matched to its requests, so it must extend none of the leases.
func TestBatchWithMissingOutcomeFails(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := newHolder(t, truncatingStore{w.faulty}, holder.Config{Owner: "r1", TTL: ttl, Margin: margin, Clock: lease.NewSystemClock()})
		start := time.Now()
		leases := acquireMany(t, h, 10)
		time.Sleep(ttl * 4 / 10) // just past the first renewal
		for _, l := range leases {
			// The grant alone leaves the window minus the time elapsed. Only a single Renew, which is not truncated,
			// may have added to that.
			if l.Remaining() > window-time.Since(start) && w.faulty.Calls(leasetest.Renew) == 0 {
				t.Errorf("Remaining() = %v: an incomplete response extended the lease", l.Remaining())
			}
		}
		if h.Stats().Failed == 0 {
			t.Error("no renewal has failed")
		}
	})
}
