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

// runningClockSubject returns a subject whose clock the checks cannot advance.
func runningClockSubject(wrap func(lease.Store) lease.Store) leasetest.Subject {
	memory := leasetest.NewMemory(lease.NewSystemClock())
	return leasetest.Subject{Store: slowStore{wrap(memory)}, Watcher: memory, Prefix: "mine/"}
}

// Without Advance, each check on a correct store either passes or returns ErrNeedsClock.
func TestChecksPassWithARunningClock(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := runningClockSubject(healthy)
		passed, needClock := 0, 0
		for _, check := range slices.Concat(leasetest.Checks(), leasetest.WatchChecks()) {
			switch err := check.Run(t.Context(), s); {
			case err == nil:
				passed++
			case errors.Is(err, leasetest.ErrNeedsClock):
				needClock++
			default:
				t.Errorf("%s: %v, want nil or ErrNeedsClock", check.Name, err)
			}
		}
		if passed < needClock/2 || needClock == 0 {
			t.Errorf("%d checks passed and %d need a clock, want at least a third to pass and some to need one", passed, needClock)
		}
		if keys, err := s.Store.List(t.Context(), lease.ListRequest{Selection: lease.AllRecords}); err != nil || len(keys.Results) == 0 || keys.Results[0].Record.Key[:5] != "mine/" {
			t.Errorf("List() returned no key under the prefix; error: %v", err)
		}
	})
}

// Only expiry bugs need a controllable clock to be detected.
func TestBrokenStoresFailWithARunningClock(t *testing.T) {
	expiryBugs := []string{"ExpiresEarly", "NoHandoffOnExpiry"}
	shortSubset := append([]string{"AdmitsHolderAgain", "ReleasesOnce", "RenewsForAnyone"}, expiryBugs...)
	for name, wrap := range leasetest.BrokenStores() {
		if testing.Short() && !slices.Contains(shortSubset, name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			failed := failuresIn(t, func(t *testing.T) []leasetest.Failure {
				defer time.Sleep(lease.MaxWait) // let leaked waiters time out
				return leasetest.Run(t.Context(), runningClockSubject(wrap))
			})
			if slices.Contains(expiryBugs, name) != (len(failed) == 0) {
				t.Errorf("%d checks failed, want 0 only for an expiry bug", len(failed))
			}
		})
	}
}
