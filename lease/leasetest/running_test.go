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

// takesTime is a store whose clock runs: each call takes a little of the bubble's time.
type takesTime struct{ lease.Store }

func (s takesTime) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	time.Sleep(1234 * time.Microsecond)
	return s.Store.Acquire(ctx, req)
}

func (s takesTime) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	time.Sleep(1234 * time.Microsecond)
	return s.Store.Renew(ctx, req)
}

func (s takesTime) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	time.Sleep(1234 * time.Microsecond)
	return s.Store.Get(ctx, req)
}

// running returns a subject whose clock nobody can move.
func running(wrap func(lease.Store) lease.Store) leasetest.Subject {
	memory := leasetest.NewMemory(lease.NewSystemClock())
	return leasetest.Subject{Store: takesTime{wrap(memory)}, Watcher: memory, Prefix: "mine/"}
}

// With a clock that runs, a check fails no store that keeps the contract, and says where it would have
// needed more time to pass.
func TestChecksOfARunningClock(t *testing.T) {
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
			t.Errorf("%d checks ran as a whole, %d in part", whole, partial)
		}
		if keys, err := s.Store.List(t.Context(), lease.ListRequest{Selection: lease.AllRecords}); err != nil || len(keys.Results) == 0 || keys.Results[0].Record.Key[:5] != "mine/" {
			t.Errorf("the keys are not below the prefix: %v", err)
		}
	})
}

// Only what a store does wrong at the end of a lease needs a clock to be seen.
func TestBrokenStoresFailWithARunningClock(t *testing.T) {
	hidden := []string{"ExpiresEarly", "NoHandoffOnExpiry"}
	few := append([]string{"AdmitsHolderAgain", "ReleasesOnce", "RenewsForAnyone"}, hidden...)
	for name, wrap := range leasetest.BrokenStores() {
		if testing.Short() && !slices.Contains(few, name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			failed := failuresIn(t, func(t *testing.T) []leasetest.Failure {
				defer time.Sleep(lease.MaxWait) // for what a broken store has left waiting
				return leasetest.Run(t.Context(), running(wrap))
			})
			if slices.Contains(hidden, name) != (len(failed) == 0) {
				t.Errorf("%d checks failed", len(failed))
			}
		})
	}
}
