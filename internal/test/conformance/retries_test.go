package conformance_test

import (
	"context"
	"crypto/rand"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// The conformance checks also run against remote stores, whose clients retry. A retry can change a
// result: a repeated release, for example, reports no change. So with Subject.Retries, a check that may have failed for
// such a reason runs up to three times. These tests show that this excuses retries, but no real bugs.
//
// subject(healthy) is a correct store in memory, and leasetest.Override replaces some methods of a store.

// retryingStore simulates a remote store: it loses some responses, and retries those mutations.
type retryingStore struct {
	lease.Store
	lost  func(mutation int) bool // whether the response to the nth mutation is lost, counting from 1
	count atomic.Int64
}

// withRetry calls do, and calls it again if its response is lost.
func withRetry[T any](s *retryingStore, do func() (T, error)) (T, error) {
	if s.lost(int(s.count.Add(1))) {
		_, _ = do()
	}
	return do()
}

func (s *retryingStore) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if req.Wait > 0 {
		return s.Store.Acquire(ctx, req)
	}
	if req.RequestID == "" {
		req.RequestID = rand.Text()
	}
	return withRetry(s, func() (lease.Result, error) { return s.Store.Acquire(ctx, req) })
}

func (s *retryingStore) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	return withRetry(s, func() (lease.Result, error) { return s.Store.Renew(ctx, req) })
}

func (s *retryingStore) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	return withRetry(s, func() ([]lease.Outcome, error) { return s.Store.BatchRenew(ctx, reqs) })
}

func (s *retryingStore) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	return withRetry(s, func() (lease.Result, error) { return s.Store.Release(ctx, req) })
}

func (s *retryingStore) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	return withRetry(s, func() ([]lease.Outcome, error) { return s.Store.BatchRelease(ctx, reqs) })
}

func (s *retryingStore) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	return withRetry(s, func() (lease.Result, error) { return s.Store.Forget(ctx, req) })
}

// The values of Subject.Retries.
const tolerateRetries, forbidRetries = true, false

// runWithRetries runs a check against a store that retries the mutations selected by lost.
func runWithRetries(t *testing.T, check conformance.Check, retries bool, lost func(mutation int) bool) (err error) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := watchSubject(func(w lease.Watcher) lease.Watcher { return w })
		// Give the store a log entry. The watch checks need a position in its log, which an empty store lacks.
		_, err = s.Store.Acquire(t.Context(), lease.AcquireRequest{Key: "before", Owner: "o", TTL: lease.MinTTL})
		require.NoError(t, err)
		s.Store = &retryingStore{Store: s.Store, lost: lost}
		s.Retries = retries
		err = check.Run(t.Context(), s)
	})
	return err
}

// retrySensitive lists the checks that can observe a retry.
var retrySensitive = []string{
	"an unexpired lease excludes everyone else",
	"a renewal extends the lease by its TTL from now and keeps the epoch",
	"a release ends the lease immediately",
	"forget is idempotent",
	"batch renewals have independent outcomes, in request order",
	"a release grants the key to waiters in FIFO order",
	"a targeted release bypasses the queue, but only for a waiter",
	reportsChanges,
}

// The test retries each of a check's first mutations in turn. With Subject.Retries, the check must always pass. Without
// it, each check in retrySensitive must fail at least once, which shows that the test's retries have an effect.
func TestChecksTolerateRetries(t *testing.T) {
	for _, check := range slices.Concat(conformance.Checks(), conformance.WatchChecks()) {
		noticedRetry := false
		for n := 1; n <= testsize.Pick(12, 5); n++ {
			nth := func(mutation int) bool { return mutation == n }
			if err := runWithRetries(t, check, tolerateRetries, nth); err != nil {
				t.Errorf("%s: got an error when mutation %d was retried: %v", check.Name, n, err)
			}
			noticedRetry = noticedRetry || runWithRetries(t, check, forbidRetries, nth) != nil
		}
		if !noticedRetry && slices.Contains(retrySensitive, check.Name) {
			t.Errorf("%s: passed without Subject.Retries, want a failure", check.Name)
		}
	}
}

// A client may send a slow renewal twice, and the second copy can be applied after the call has returned and the clock
// has advanced. The test applies such a copy just before the check's first Get.
func TestChecksTolerateLateDuplicateRenewal(t *testing.T) {
	checks := conformance.Checks()
	check := checks[slices.IndexFunc(checks, func(c conformance.Check) bool {
		return c.Name == "a batch has at most 1000 renewals"
	})]
	for _, retries := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			s := subject(healthy)
			inner, duplicated := s.Store, false
			s.Retries = retries
			s.Store = leasetest.Override{
				Store: inner,
				OnGet: func(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
					if !duplicated {
						duplicated = true
						_, _ = inner.Renew(ctx, lease.RenewRequest{
							Key:   req.Key,
							Owner: "a",
							Epoch: 1,
							TTL:   10 * time.Second,
						})
					}
					return inner.Get(ctx, req)
				},
			}
			if err := check.Run(t.Context(), s); (err == nil) != retries {
				t.Errorf("Run(Retries: %v) = %v, want success only with retries", retries, err)
			}
		})
	}
}

// Subject.Retries excuses occasional retries. A store that responds to every call as if it were a retry must fail.
func TestChecksFailIfEveryCallIsRetried(t *testing.T) {
	for _, check := range slices.Concat(conformance.Checks(), conformance.WatchChecks()) {
		always := func(int) bool { return true }
		err := runWithRetries(t, check, tolerateRetries, always)
		if err == nil && slices.Contains(retrySensitive, check.Name) {
			t.Errorf("%s: passed, want a failure", check.Name)
		}
	}
}

// The store returns a wrong epoch from its first Get, and is correct afterward. Running the check again would hide that
// bug, so the check must fail at once, even if another call was retried.
func TestChecksDoNotMaskFaultsWithRetries(t *testing.T) {
	for _, check := range conformance.Checks() {
		if check.Name != "a lease expires exactly at its expiry time" { // a check with several phases
			continue
		}
		const none, startOfSecondPhase = 0, 2 // the number of the mutation that is retried
		for _, retried := range []int{none, startOfSecondPhase} {
			synctest.Test(t, func(t *testing.T) {
				s := subject(healthy)
				faultInjected := false
				inner := s.Store
				s.Retries = true
				lost := func(mutation int) bool { return mutation == retried }
				s.Store = &retryingStore{lost: lost, Store: leasetest.Override{
					Store: inner,
					OnGet: func(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
						result, err := inner.Get(ctx, req)
						if !faultInjected {
							result.Record.Epoch++
						}
						faultInjected = true
						return result, err
					},
				}}
				if check.Run(t.Context(), s) == nil {
					t.Errorf("check passed when mutation %d was retried, want a failure", retried)
				}
			})
		}
	}
}

// Each deliberately broken store must still fail its checks if Subject.Retries is set.
func TestBrokenStoresFailWithRetries(t *testing.T) {
	testsize.Full(t, "runs every check against every broken store")
	for name, c := range brokenStores(t) {
		t.Run(name, func(t *testing.T) {
			var failed []string
			synctest.Test(t, func(t *testing.T) {
				s := subject(c.wrap)
				s.Retries = true
				for _, failure := range conformance.Run(t.Context(), s) {
					failed = append(failed, failure.Check)
				}
				time.Sleep(lease.MaxWait) // let leaked waiters time out
			})
			for _, check := range c.mustFail {
				if !slices.Contains(failed, check) {
					t.Errorf("check %q passed, want it to fail; failed checks: %q", check, failed)
				}
			}
		})
	}
}
