package leasetest_test

import (
	"context"
	"crypto/rand"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// triesAgain is a store that is far: of some of its mutations the answer is lost, and
// each of those is tried again.
type triesAgain struct {
	lease.Store
	lost  func(mutation int) bool // counted from 1
	count atomic.Int64
}

// again does what do does, and again if the answer to that is lost.
func again[T any](s *triesAgain, do func() (T, error)) (T, error) {
	if s.lost(int(s.count.Add(1))) {
		_, _ = do()
	}
	return do()
}

func (s *triesAgain) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if req.Wait > 0 {
		return s.Store.Acquire(ctx, req)
	}
	if req.RequestID == "" {
		req.RequestID = rand.Text()
	}
	return again(s, func() (lease.Result, error) { return s.Store.Acquire(ctx, req) })
}

func (s *triesAgain) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	return again(s, func() (lease.Result, error) { return s.Store.Renew(ctx, req) })
}

func (s *triesAgain) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	return again(s, func() ([]lease.Outcome, error) { return s.Store.BatchRenew(ctx, reqs) })
}

func (s *triesAgain) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	return again(s, func() (lease.Result, error) { return s.Store.Release(ctx, req) })
}

func (s *triesAgain) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	return again(s, func() ([]lease.Outcome, error) { return s.Store.BatchRelease(ctx, reqs) })
}

func (s *triesAgain) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	return again(s, func() (lease.Result, error) { return s.Store.Forget(ctx, req) })
}

// against runs a check against a store that tries those mutations again.
func against(t *testing.T, check leasetest.Check, retries bool, lost func(mutation int) bool) (err error) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		s := watchSubject(func(w lease.Watcher) lease.Watcher { return w })
		// A store in which nothing has happened has no position of its own to refuse.
		if _, err := s.Store.Acquire(t.Context(), lease.AcquireRequest{Key: "before", Owner: "o", TTL: lease.MinTTL}); err != nil {
			t.Fatal(err)
		}
		s.Store, s.Retries = &triesAgain{Store: s.Store, lost: lost}, retries
		err = check.Run(t.Context(), s)
	})
	return err
}

// looksAtChanges are the checks that see whether a call was tried again.
var looksAtChanges = []string{
	"an unexpired lease excludes everyone else",
	"a renewal extends the lease by its TTL from now and keeps the epoch",
	"a release ends the lease immediately",
	"forget is idempotent",
	"batch renewals have independent outcomes, in request order",
	"a release grants the key to waiters in FIFO order",
	"a targeted release bypasses the queue, but only for a waiter",
	whatHappens,
}

func TestACallThatWasTriedAgainIsNoFault(t *testing.T) {
	for _, check := range slices.Concat(leasetest.Checks(), leasetest.WatchChecks()) {
		seen := false
		for n := 1; n <= testsize.Pick(12, 5); n++ {
			nth := func(mutation int) bool { return mutation == n }
			if err := against(t, check, true, nth); err != nil {
				t.Errorf("%s: mutation %d was tried again: %v", check.Name, n, err)
			}
			seen = seen || against(t, check, false, nth) != nil
		}
		if !seen && slices.Contains(looksAtChanges, check.Name) {
			t.Errorf("%s: passed without a word of retries", check.Name)
		}
	}
}

// A hedge can be applied after its call has returned and the clock has advanced.
func TestLateDuplicateOfARenewalIsNoFault(t *testing.T) {
	checks := leasetest.Checks()
	check := checks[slices.IndexFunc(checks, func(c leasetest.Check) bool { return c.Name == "a batch has at most 1000 renewals" })]
	for _, retries := range []bool{true, false} {
		bubble.Test(t, func(t *testing.T) {
			s := subject(healthy)
			inner, duplicated := s.Store, false
			s.Retries, s.Store = retries, leasetest.Override{
				Store: inner,
				OnGet: func(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
					if !duplicated {
						duplicated = true
						_, _ = inner.Renew(ctx, lease.RenewRequest{Key: req.Key, Owner: "a", Epoch: 1, TTL: 10 * time.Second})
					}
					return inner.Get(ctx, req)
				},
			}
			if err := check.Run(t.Context(), s); (err == nil) != retries {
				t.Errorf("Retries is %v: got %v", retries, err)
			}
		})
	}
}

// A store that answers every call as a repetition is wrong, however far it is.
func TestCallsAreNotAlwaysTriedAgain(t *testing.T) {
	for _, check := range slices.Concat(leasetest.Checks(), leasetest.WatchChecks()) {
		always := func(int) bool { return true }
		if err := against(t, check, true, always); err == nil && slices.Contains(looksAtChanges, check.Name) {
			t.Errorf("%s: passed", check.Name)
		}
	}
}

// What was wrong once is a fault, also beside what was tried again.
func TestAFaultIsNotTriedUntilItIsGone(t *testing.T) {
	for _, check := range leasetest.Checks() {
		if check.Name != "a lease expires exactly at its expiry time" { // which has parts
			continue
		}
		for _, again := range []int{0, 2} { // mutation 2 is the first of the part that follows
			bubble.Test(t, func(t *testing.T) {
				s, lied := subject(healthy), false
				inner := s.Store
				s.Retries = true
				s.Store = &triesAgain{lost: func(mutation int) bool { return mutation == again }, Store: leasetest.Override{
					Store: inner,
					OnGet: func(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
						result, err := inner.Get(ctx, req)
						if !lied {
							result.Record.Epoch++
						}
						lied = true
						return result, err
					},
				}}
				if check.Run(t.Context(), s) == nil {
					t.Errorf("mutation %d was tried again: passed", again)
				}
			})
		}
	}
}

// A broken store is as broken if it is far.
func TestBrokenStoresFailWithRetries(t *testing.T) {
	if testing.Short() {
		t.Skip("TestBrokenStoresFail shows nearly the same")
	}
	for name, c := range brokenStores(t) {
		t.Run(name, func(t *testing.T) {
			var failed []string
			bubble.Test(t, func(t *testing.T) {
				s := subject(c.wrap)
				s.Retries = true
				for _, failure := range leasetest.Run(t.Context(), s) {
					failed = append(failed, failure.Check)
				}
				time.Sleep(lease.MaxWait) // for what a broken store has left waiting
			})
			for _, check := range c.red {
				if !slices.Contains(failed, check) {
					t.Errorf("passed %q; failed %q", check, failed)
				}
			}
		})
	}
}
