package conformance_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// newClock returns a clock whose wall time is not a whole number of milliseconds.
func newClock() *leasetest.ManualClock {
	return leasetest.NewManualClock(time.Unix(1_764_000_000, 123_456_789))
}

// subject returns a Subject for a new Memory store wrapped by wrap.
func subject(wrap func(lease.Store) lease.Store) conformance.Subject {
	clock := newClock()
	return conformance.Subject{
		Store: wrap(leasetest.NewMemory(clock)),
		Advance: func(_ context.Context, d time.Duration) error {
			clock.Advance(d)
			return nil
		},
	}
}

func healthy(s lease.Store) lease.Store { return s }

func TestMemoryConforms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := subject(healthy)
		for range 2 { // the second run starts with a non-empty store
			for _, failure := range conformance.Run(t.Context(), s) {
				t.Errorf("%s: %v", failure.Check, failure.Err)
			}
		}
	})
}

// conforms runs the checks against a wrapped store. Waits use virtual time.
func conforms(t *testing.T, wrap func(lease.Store) lease.Store) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		for _, failure := range conformance.Run(t.Context(), subject(wrap)) {
			t.Errorf("%s: %v", failure.Check, failure.Err)
		}
	})
}

func TestMemoryConformsWithRoundedInstants(t *testing.T) {
	conforms(t, func(s lease.Store) lease.Store { return roundsInstants{s} })
}

func TestMemoryConformsWithGeneratedRequestIDs(t *testing.T) {
	conforms(t, func(s lease.Store) lease.Store { return &addsRequestIDs{Store: s} })
}

func TestFaultyWithoutAFaultConforms(t *testing.T) {
	conforms(t, func(s lease.Store) lease.Store { return leasetest.NewFaulty(s) })
}

func TestRunFailsEveryCheckOnUnavailableStore(t *testing.T) {
	faulty := leasetest.NewFaulty(leasetest.NewMemory(newClock()))
	faulty.Partition()
	failures := conformance.Run(t.Context(), conformance.Subject{
		Store:   faulty,
		Advance: func(context.Context, time.Duration) error { return nil },
	})
	if len(failures) != len(conformance.Checks()) {
		t.Errorf("%d checks failed, want %d", len(failures), len(conformance.Checks()))
	}
	for _, failure := range failures {
		if failure.Err == nil || lease.CodeOf(failure.Err) == "" {
			t.Errorf("%s: failure %v does not wrap the store's error", failure.Check, failure.Err)
		}
	}
}

func TestCheckNamesAreUnique(t *testing.T) {
	seen := map[string]bool{}
	for _, check := range slices.Concat(conformance.Checks(), conformance.WatchChecks()) {
		if seen[check.Name] {
			t.Errorf("duplicate check name %q", check.Name)
		}
		seen[check.Name] = true
	}
}

// Every check can fail, and every broken store fails the checks that cover its bug.
func TestBrokenStoresFail(t *testing.T) {
	caught := map[string]bool{}
	for name, c := range brokenStores(t) {
		t.Run(name, func(t *testing.T) {
			failed := failuresIn(t, func(t *testing.T) []conformance.Failure {
				defer time.Sleep(lease.MaxWait) // let leaked waiters time out
				if testing.Short() {
					return runOnly(t, subject(c.wrap), slices.Concat(c.mustFail, c.mustPass))
				}
				return conformance.Run(t.Context(), subject(c.wrap))
			})
			checkFailed(t, failed, c.mustFail, c.mustPass)
			maps.Copy(caught, failed)
		})
	}
	if !testing.Short() {
		checkAllCaught(t, caught, conformance.Checks())
	}
}

// runOnly runs the named checks.
func runOnly(t *testing.T, s conformance.Subject, names []string) (failures []conformance.Failure) {
	for _, check := range conformance.Checks() {
		if !slices.Contains(names, check.Name) {
			continue
		}
		if err := check.Run(t.Context(), s); err != nil {
			failures = append(failures, conformance.Failure{Check: check.Name, Err: err})
		}
	}
	return failures
}

// failuresIn calls run in a bubble, and returns the checks that failed.
func failuresIn(t *testing.T, run func(*testing.T) []conformance.Failure) map[string]bool {
	failed := map[string]bool{}
	synctest.Test(t, func(t *testing.T) {
		for _, failure := range run(t) {
			failed[failure.Check] = true
		}
	})
	return failed
}

func checkFailed(t *testing.T, failed map[string]bool, mustFail, mustPass []string) {
	t.Helper()
	for _, check := range mustFail {
		if !failed[check] {
			t.Errorf("check %q passed, want it to fail; failed checks: %q", check, slices.Sorted(maps.Keys(failed)))
		}
	}
	for _, check := range mustPass {
		if failed[check] {
			t.Errorf("check %q failed, want it to pass", check)
		}
	}
}

func checkAllCaught(t *testing.T, caught map[string]bool, checks []conformance.Check) {
	t.Helper()
	for _, check := range checks {
		if !caught[check.Name] {
			t.Errorf("no broken implementation fails check %q", check.Name)
		}
	}
}

func TestRunFailsWithoutAdvance(t *testing.T) {
	s := conformance.Subject{Store: leasetest.NewMemory(newClock())}
	if failures := conformance.Run(t.Context(), s); len(failures) != len(conformance.Checks()) {
		t.Errorf("%d checks failed, want %d", len(failures), len(conformance.Checks()))
	}
}

func TestRunFailsWithCanceledContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if failures := conformance.Run(ctx, subject(healthy)); len(failures) != len(conformance.Checks()) {
		t.Errorf("%d checks failed, want %d", len(failures), len(conformance.Checks()))
	}
}

// roundsInstants truncates times to milliseconds, as the wire format does.
type roundsInstants struct{ lease.Store }

func (s roundsInstants) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Store.Acquire(ctx, req)
	return rounded(result), err
}

func (s roundsInstants) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	result, err := s.Store.Renew(ctx, req)
	return rounded(result), err
}

func (s roundsInstants) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	result, err := s.Store.Release(ctx, req)
	return rounded(result), err
}

func (s roundsInstants) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	result, err := s.Store.Get(ctx, req)
	return rounded(result), err
}

func (s roundsInstants) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	page, err := s.Store.History(ctx, req)
	for i := range page.Entries {
		page.Entries[i].At = protocol.InstantFromMillis(page.Entries[i].At.Millis())
		page.Entries[i].Wall = page.Entries[i].Wall.Truncate(time.Millisecond)
	}
	return page, err
}

func rounded(result lease.Result) lease.Result {
	result.Now = protocol.InstantFromMillis(result.Now.Millis())
	result.Record.LeaseUntil = protocol.InstantFromMillis(result.Record.LeaseUntil.Millis())
	return result
}

// addsRequestIDs generates a request ID if the caller sets none.
type addsRequestIDs struct {
	lease.Store
	used atomic.Uint64
}

func (s *addsRequestIDs) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if req.RequestID == "" {
		req.RequestID = fmt.Sprintf("library-%d", s.used.Add(1))
	}
	return s.Store.Acquire(ctx, req)
}

// watchSubject returns a Subject for a new Memory store whose watcher is wrapped by wrap.
func watchSubject(wrap func(lease.Watcher) lease.Watcher) conformance.Subject {
	clock := newClock()
	store := leasetest.NewMemory(clock)
	return conformance.Subject{
		Store:   store,
		Watcher: wrap(store),
		Advance: func(_ context.Context, d time.Duration) error {
			clock.Advance(d)
			return nil
		},
		Compact: func(context.Context) error {
			store.Compact()
			return nil
		},
	}
}

func TestMemoryConformsAsAWatcher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := watchSubject(func(w lease.Watcher) lease.Watcher { return w })
		for range 2 { // the second run starts with a non-empty store
			for _, failure := range conformance.RunWatch(t.Context(), s) {
				t.Errorf("%s: %v", failure.Check, failure.Err)
			}
		}
	})
}

func TestRunWatchFailsWithoutAWatcher(t *testing.T) {
	if failures := conformance.RunWatch(t.Context(), subject(healthy)); len(failures) != len(conformance.WatchChecks()) {
		t.Errorf("%d checks failed, want %d", len(failures), len(conformance.WatchChecks()))
	}
}

// Every watch check can fail, and every broken watcher fails the checks that cover its bug.
func TestBrokenWatchersFail(t *testing.T) {
	caught := map[string]bool{}
	for name, c := range brokenWatchers() {
		t.Run(name, func(t *testing.T) {
			failed := failuresIn(t, func(t *testing.T) []conformance.Failure {
				return conformance.RunWatch(t.Context(), watchSubject(c.wrap))
			})
			checkFailed(t, failed, c.mustFail, c.mustPass)
			maps.Copy(caught, failed)
		})
	}
	checkAllCaught(t, caught, conformance.WatchChecks())
}
