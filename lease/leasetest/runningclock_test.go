package leasetest_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// slowStore adds a little virtual time to each call.
type slowStore struct{ lease.Store }

func (s slowStore) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	time.Sleep(1234 * time.Microsecond)
	return s.Store.Acquire(ctx, req)
}

func (s slowStore) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	time.Sleep(1234 * time.Microsecond)
	return s.Store.Renew(ctx, req)
}

func (s slowStore) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	time.Sleep(1234 * time.Microsecond)
	return s.Store.Get(ctx, req)
}

// running returns a subject whose clock the checks cannot advance.
func running(wrap func(lease.Store) lease.Store) leasetest.Subject {
	memory := leasetest.NewMemory(lease.NewSystemClock())
	return leasetest.Subject{Store: slowStore{wrap(memory)}, Watcher: memory, Prefix: "mine/"}
}

// Without Advance, each check on a correct store either passes or returns ErrNeedsClock.
func TestChecksPassWithARunningClock(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := running(healthy)
		whole, partial := 0, 0
		for _, check := range slices.Concat(leasetest.Checks(), leasetest.WatchChecks()) {
			switch err := check.Run(t.Context(), s); {
			case err == nil:
				whole++
			case errors.Is(err, leasetest.ErrNeedsClock):
				partial++
			default:
				t.Errorf("%s: %v", check.Name, err)
			}
		}
		if whole < partial/2 || partial == 0 {
			t.Errorf("%d checks passed and %d need a clock, want at least a third to pass and some to need one", whole, partial)
		}
		if keys, err := s.Store.List(t.Context(), lease.ListRequest{Selection: lease.AllRecords}); err != nil || len(keys.Results) == 0 || keys.Results[0].Record.Key[:5] != "mine/" {
			t.Errorf("List() returned no key under the prefix; error: %v", err)
		}
	})
}

// Only expiry bugs need a controllable clock to be detected.
func TestBrokenStoresFailWithARunningClock(t *testing.T) {
	hidden := []string{"ExpiresEarly", "NoHandoffOnExpiry"}
	few := append([]string{"AdmitsHolderAgain", "ReleasesOnce", "RenewsForAnyone"}, hidden...)
	for name, wrap := range leasetest.BrokenStores() {
		if testing.Short() && !slices.Contains(few, name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			failed := failuresIn(t, func(t *testing.T) []leasetest.Failure {
				defer time.Sleep(lease.MaxWait) // let leaked waiters time out
				return leasetest.Run(t.Context(), running(wrap))
			})
			if slices.Contains(hidden, name) != (len(failed) == 0) {
				t.Errorf("%d checks failed, want 0 only for an expiry bug", len(failed))
			}
		})
	}
}
