package leasetest_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// newClock returns a clock whose wall time is not a whole number of milliseconds.
func newClock() *leasetest.ManualClock {
	return leasetest.NewManualClock(time.Unix(1_764_000_000, 123_456_789))
}

// The store's clock takes only its start from the wall time, so setting that back by a day does not move it.
func TestMemoryClockStartsAtWallTime(t *testing.T) {
	clock := newClock()
	clock.Advance(time.Hour)
	start := clock.Wall()
	store := leasetest.NewMemory(clock)
	clock.SetWall(start.Add(-24 * time.Hour))
	clock.Advance(time.Second)
	result, err := store.Get(t.Context(), lease.GetRequest{Key: "k"})
	if err != nil || int64(result.Now) != start.Add(time.Second).UnixNano() {
		t.Errorf("started at %d: Get().Now = %d, %v; want 1s later", start.UnixNano(), result.Now, err)
	}
}

func TestMemoryHistoryRecordsWallTime(t *testing.T) {
	clock := newClock()
	store := leasetest.NewMemory(clock)
	wall := time.Unix(1_000_000_000, 0)
	clock.SetWall(wall)
	acquire(t, store, "k")
	page, err := store.History(t.Context(), lease.HistoryRequest{})
	if err != nil || len(page.Entries) != 1 || !page.Entries[0].Wall.Equal(wall) {
		t.Errorf("History() = %+v, %v; want one entry at %v", page.Entries, err, wall)
	}
}

func acquire(t *testing.T, store lease.Store, key string) lease.Result {
	t.Helper()
	result, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute})
	if err != nil {
		t.Fatalf("acquire %q: %v", key, err)
	}
	return result
}

func TestMemoryWrapsCancellationCause(t *testing.T) {
	store := leasetest.NewMemory(newClock())
	cause := errors.New("the reason")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(cause)
	for name, err := range callAll(ctx, store) {
		if !errors.Is(err, lease.ErrUnavailable) || !errors.Is(err, cause) {
			t.Errorf("%s = %v, want ErrUnavailable wrapping the cause", name, err)
		}
	}
}

// callAll calls every method for the key k at epoch 1 and returns their errors.
func callAll(ctx context.Context, s lease.Store) map[leasetest.Method]error {
	errs := map[leasetest.Method]error{}
	_, errs[leasetest.Acquire] = s.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Second})
	_, errs[leasetest.Renew] = s.Renew(ctx, lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Second})
	_, errs[leasetest.BatchRenew] = s.BatchRenew(ctx, []lease.RenewRequest{{
		Key:   "k",
		Owner: "o",
		Epoch: 1,
		TTL:   time.Second,
	}})
	_, errs[leasetest.OpenSession] = s.OpenSession(ctx, lease.OpenSessionRequest{Owner: "o", TTL: time.Second})
	_, errs[leasetest.RenewSession] = s.RenewSession(ctx, lease.RenewSessionRequest{Session: 1, Owner: "o"})
	_, errs[leasetest.Forget] = s.Forget(ctx, lease.ForgetRequest{Key: "k", Owner: "o", Epoch: 1})
	_, errs[leasetest.Release] = s.Release(ctx, lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 1})
	_, errs[leasetest.BatchRelease] = s.BatchRelease(ctx, []lease.ReleaseRequest{{Key: "k", Owner: "o", Epoch: 1}})
	_, errs[leasetest.Get] = s.Get(ctx, lease.GetRequest{Key: "k"})
	_, errs[leasetest.List] = s.List(ctx, lease.ListRequest{})
	_, errs[leasetest.History] = s.History(ctx, lease.HistoryRequest{})
	return errs
}

func TestMemoryGlobalHistoryIsBounded(t *testing.T) {
	store := leasetest.NewMemory(newClock())
	const kept, more = 10_000, 10
	for i := range kept + more {
		acquire(t, store, fmt.Sprintf("k%05d", i))
	}
	req := lease.HistoryRequest{PageSize: lease.MaxPageSize}
	// The oldest grants were dropped, so the pages must list the keys from number 10 on.
	for next := more; ; {
		page, err := store.History(t.Context(), req)
		require.NoError(t, err)
		for _, e := range page.Entries {
			if want := fmt.Sprintf("k%05d", next); e.Key != want {
				t.Fatalf("History() key = %s, want %s", e.Key, want)
			}
			next++
		}
		req.PageToken = page.NextPageToken
		if req.PageToken == "" {
			if next != kept+more {
				t.Errorf("history ends before key %d, want all retained keys", next)
			}
			return
		}
	}
}

// A page token that points at trimmed entries resumes at the oldest retained one.
func TestMemoryHistoryTokenOutlivesItsEntry(t *testing.T) {
	store := leasetest.NewMemory(newClock())
	grant := func() {
		result := acquire(t, store, "k")
		_, err := store.Release(t.Context(), lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: result.Record.Epoch})
		require.NoError(t, err)
	}
	grant()
	grant()
	first, err := store.History(t.Context(), lease.HistoryRequest{Key: "k", PageSize: 1})
	require.NoError(t, err)
	// Push epochs 1 and 2, and with them the token's entry, out of the key's history.
	for range leasetest.RetainedGrants {
		grant()
	}
	second, err := store.History(t.Context(), lease.HistoryRequest{
		Key:       "k",
		PageSize:  1,
		PageToken: first.NextPageToken,
	})
	if err != nil || len(second.Entries) != 1 || second.Entries[0].Epoch != 3 {
		t.Errorf("History() = %+v, %v; want the grant of epoch 3", second.Entries, err)
	}
}

func TestMemoryHistoryRejectsListToken(t *testing.T) {
	store := leasetest.NewMemory(newClock())
	for _, key := range []string{"a", "b"} {
		acquire(t, store, key)
	}
	listing, err := store.List(t.Context(), lease.ListRequest{PageSize: 1})
	if err != nil || listing.NextPageToken == "" {
		t.Fatalf("List() returned token %q, %v; want a token", listing.NextPageToken, err)
	}
	_, err = store.History(t.Context(), lease.HistoryRequest{PageToken: listing.NextPageToken})
	if lease.CodeOf(err) != lease.CodeInvalid {
		t.Errorf("History(list token) = %v, want INVALID", err)
	}
}

// Many owners contend for a few keys while the clock advances.
func TestMemoryGrantsEachEpochOnce(t *testing.T) {
	const owners, rounds, keys = 8, 200, 3
	clock := newClock()
	store := leasetest.NewMemory(clock)
	var mu sync.Mutex
	granted := map[string]map[uint64]int{}
	var wg sync.WaitGroup
	for owner := range owners {
		wg.Go(func() {
			for round := range rounds {
				key := fmt.Sprint("k", round%keys)
				result := contend(t, store, lease.AcquireRequest{
					Key:       key,
					Owner:     fmt.Sprint("o", owner),
					TTL:       time.Second,
					RequestID: fmt.Sprint(round),
				})
				clock.Advance(50 * time.Millisecond)
				if result.Record.Epoch > 0 {
					mu.Lock()
					if granted[key] == nil {
						granted[key] = map[uint64]int{}
					}
					granted[key][result.Record.Epoch]++
					mu.Unlock()
				}
			}
		})
	}
	wg.Wait()
	for key, epochs := range granted {
		for epoch := uint64(1); epoch <= uint64(len(epochs)); epoch++ {
			if epochs[epoch] != 1 {
				t.Errorf("epoch %d of %s was granted %d times, want once", epoch, key, epochs[epoch])
			}
		}
	}
}

// contend tries to acquire a key and, on success, uses and releases the lease. It returns the
// grant, or a zero Result.
func contend(t *testing.T, store lease.Store, req lease.AcquireRequest) lease.Result {
	ctx := t.Context()
	result, err := store.Acquire(ctx, req)
	if _, ok := errors.AsType[*lease.HeldError](err); ok {
		return lease.Result{}
	}
	if err != nil {
		t.Errorf("acquire: %v", err)
		return lease.Result{}
	}
	epoch := result.Record.Epoch
	// Other goroutines advance the clock, so the lease can expire at any point.
	var lost *lease.LostError
	check := func(err error) {
		if err != nil && !errors.As(err, &lost) {
			t.Errorf("epoch %d of %s: %v, want nil or a LostError", epoch, req.Key, err)
		}
	}
	_, err = store.Renew(ctx, lease.RenewRequest{Key: req.Key, Owner: req.Owner, Epoch: epoch, TTL: req.TTL})
	check(err)
	_, err = store.BatchRenew(ctx, []lease.RenewRequest{{Key: req.Key, Owner: req.Owner, Epoch: epoch, TTL: req.TTL}})
	check(err)
	_, err = store.Forget(ctx, lease.ForgetRequest{Key: req.Key, Owner: req.Owner, Epoch: epoch})
	check(err)
	_, err = store.List(ctx, lease.ListRequest{Selection: lease.HeldOnly})
	check(err)
	_, err = store.History(ctx, lease.HistoryRequest{Key: req.Key})
	check(err)
	_, err = store.Release(ctx, lease.ReleaseRequest{Key: req.Key, Owner: req.Owner, Epoch: epoch})
	check(err)
	return result
}
