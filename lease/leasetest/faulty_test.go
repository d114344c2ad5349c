package leasetest_test

import (
	"context"
	"errors"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// callAll (memory_test.go) calls each method of a store once, and returns the errors by method. On a fresh store, all
// succeed: it acquires k at epoch 1, renews it twice, forgets it and releases it. So epoch 0 shows that no acquire has
// reached the store.
//
// A mutation that may have been applied fails with ErrOutcomeUnknown. A read, or a mutation that certainly had no
// effect, fails with ErrUnavailable. In synctest.Test, time is virtual, so durations are exact.

func newFaulty() *leasetest.Faulty { return leasetest.NewFaulty(leasetest.NewMemory(newClock())) }

func epochOf(t *testing.T, s lease.Store, key string) uint64 {
	t.Helper()
	result, err := s.Get(t.Context(), lease.GetRequest{Key: key})
	if err != nil {
		t.Fatalf("get %q: %v", key, err)
	}
	return result.Record.Epoch
}

func TestFaultyPartitionAndHeal(t *testing.T) {
	faulty := newFaulty()
	faulty.Partition()
	for method, err := range callAll(t.Context(), faulty) {
		if !errors.Is(err, lease.ErrUnavailable) || errors.Is(err, lease.ErrOutcomeUnknown) {
			t.Errorf("%s: got %v, want ErrUnavailable", method, err)
		}
	}
	faulty.Heal()
	if epoch := epochOf(t, faulty, "k"); epoch != 0 {
		t.Errorf("epoch after the partition = %d, want 0", epoch)
	}
	for method, err := range callAll(t.Context(), faulty) {
		if err != nil {
			t.Errorf("%s after Heal = %v, want nil", method, err)
		}
	}
}

func TestFaultyHangsUntilTheContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		faulty := newFaulty()
		faulty.Hang()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		for method, err := range callAll(ctx, faulty) {
			want := lease.ErrOutcomeUnknown
			if method == leasetest.Get || method == leasetest.List || method == leasetest.History {
				want = lease.ErrUnavailable
			}
			if !errors.Is(err, want) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s: got %v, want %v", method, err, want)
			}
		}
		if took := time.Since(start); took != time.Minute {
			t.Errorf("calls hung for %v, want 1m", took)
		}
		faulty.Heal()
		if epoch := epochOf(t, faulty, "k"); epoch != 0 {
			t.Errorf("epoch after the hang = %d, want 0", epoch)
		}
	})
}

// Three calls hang for a minute each. Heal delivers a held response, Partition fails a held request, and Heal lets a
// held request through.
func TestFaultyHangsUntilHealed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		faulty := newFaulty()
		faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Second})
		time.AfterFunc(time.Second/2, faulty.Hang) // while the response is in flight
		time.AfterFunc(time.Minute, faulty.Heal)
		start := time.Now()
		acquire(t, faulty, "k")
		if took := time.Since(start); took != time.Minute {
			t.Errorf("Acquire took %v, want 1m", took)
		}
		faulty.Hang()
		time.AfterFunc(time.Minute, faulty.Partition)
		if _, err := faulty.Get(t.Context(), lease.GetRequest{Key: "k"}); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("hung Get() after Partition = %v, want ErrUnavailable", err)
		}
		faulty.Hang()
		time.AfterFunc(time.Minute, faulty.Heal)
		if epoch := epochOf(t, faulty, "k"); epoch != 1 {
			t.Errorf("epoch = %d, want 1", epoch)
		}
	})
}

func TestFaultyFailNextAppliesOnce(t *testing.T) {
	faulty := newFaulty()
	first := errors.New("first")
	second := errors.New("second")
	for _, method := range []leasetest.Method{
		leasetest.Acquire, leasetest.Renew, leasetest.BatchRenew, leasetest.Release, leasetest.BatchRelease,
		leasetest.OpenSession, leasetest.RenewSession, leasetest.Forget, leasetest.Get, leasetest.List, leasetest.History,
	} {
		faulty.FailNext(method, leasetest.Fault{Err: first})
		faulty.FailNext(method, leasetest.Fault{Err: second})
	}
	for _, want := range []error{first, second, nil} {
		for method, err := range callAll(t.Context(), faulty) {
			if !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", method, err, want)
			}
		}
	}
	if epoch := epochOf(t, faulty, "k"); epoch != 1 {
		t.Errorf("epoch = %d, want 1: a failed call reached the store", epoch)
	}
}

func TestFaultyFailAllLastsUntilReplaced(t *testing.T) {
	faulty := newFaulty()
	standing := errors.New("standing")
	once := errors.New("once")
	faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: standing})
	faulty.FailNext(leasetest.Renew, leasetest.Fault{Err: once})
	for _, want := range []error{once, standing, standing} {
		if err := callAll(t.Context(), faulty)[leasetest.Renew]; !errors.Is(err, want) {
			t.Errorf("Renew() = %v, want %v", err, want)
		}
	}
	faulty.FailAll(leasetest.Renew, leasetest.Fault{})
	acquire(t, faulty, "other")
	_, err := faulty.Renew(t.Context(), lease.RenewRequest{Key: "other", Owner: "o", Epoch: 1, TTL: time.Minute})
	if err != nil {
		t.Errorf("Renew() after clearing the fault = %v, want nil", err)
	}
	if calls := faulty.Calls(leasetest.Renew); calls != 4 {
		t.Errorf("counted %d renewals, want 4", calls)
	}
}

func TestFaultyLosesResponseAfterApplying(t *testing.T) {
	faulty := newFaulty()
	for _, method := range []leasetest.Method{
		leasetest.Acquire, leasetest.Renew, leasetest.BatchRenew, leasetest.OpenSession, leasetest.RenewSession,
		leasetest.Forget, leasetest.Release, leasetest.BatchRelease,
	} {
		faulty.FailNext(method, leasetest.Fault{LoseResponse: true})
	}
	for _, method := range []leasetest.Method{leasetest.Get, leasetest.List, leasetest.History} {
		faulty.FailNext(method, leasetest.Fault{LoseResponse: true})
	}
	for method, err := range callAll(t.Context(), faulty) {
		want := lease.ErrOutcomeUnknown
		if method == leasetest.Get || method == leasetest.List || method == leasetest.History {
			want = lease.ErrUnavailable
		}
		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", method, err, want)
		}
	}
	page, err := faulty.History(t.Context(), lease.HistoryRequest{Key: "k"})
	if err != nil || len(page.Entries) != 5 {
		t.Errorf("History() = %+v, %v; want the acquire, both renewals, the forget and the release", page.Entries, err)
	}
}

func TestFaultyDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		faulty := newFaulty()
		faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayBefore: 2 * time.Second, DelayAfter: time.Second})
		start := time.Now()
		acquire(t, faulty, "k")
		if took := time.Since(start); took != 3*time.Second {
			t.Errorf("Acquire() took %v, want 3s", took)
		}
	})
}

func TestFaultyDelayHonorsContext(t *testing.T) {
	for name, c := range map[string]struct {
		fault leasetest.Fault
		want  error
		epoch uint64
	}{
		"before the effect": {
			fault: leasetest.Fault{DelayBefore: time.Hour},
			want:  lease.ErrUnavailable,
			epoch: 0,
		},
		"before an injected error": {
			fault: leasetest.Fault{DelayBefore: time.Hour, Err: errors.New("injected")},
			want:  lease.ErrUnavailable,
			epoch: 0,
		},
		"after the effect": {
			fault: leasetest.Fault{DelayAfter: time.Hour},
			want:  lease.ErrOutcomeUnknown,
			epoch: 1,
		},
		"no response": {
			fault: leasetest.Fault{DelayAfter: math.MaxInt64},
			want:  lease.ErrOutcomeUnknown,
			epoch: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				faulty := newFaulty()
				faulty.FailNext(leasetest.Acquire, c.fault)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				start := time.Now()
				_, err := faulty.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
				if !errors.Is(err, c.want) || !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("Acquire() = %v, want %v and DeadlineExceeded", err, c.want)
				}
				if took := time.Since(start); took != time.Second {
					t.Errorf("Acquire() took %v, want 1s", took)
				}
				if epoch := epochOf(t, faulty, "k"); epoch != c.epoch {
					t.Errorf("epoch is %d, want %d", epoch, c.epoch)
				}
			})
		})
	}
}

func TestFaultyPartitionFailsInFlightCall(t *testing.T) {
	for name, c := range map[string]struct {
		fault leasetest.Fault
		want  error
		epoch uint64
	}{
		"before the effect": {
			fault: leasetest.Fault{DelayBefore: time.Minute},
			want:  lease.ErrUnavailable,
			epoch: 0,
		},
		"after the effect": {
			fault: leasetest.Fault{DelayAfter: time.Minute},
			want:  lease.ErrOutcomeUnknown,
			epoch: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				faulty := newFaulty()
				faulty.FailNext(leasetest.Acquire, c.fault)
				var err error
				var wg sync.WaitGroup
				wg.Go(func() {
					_, err = faulty.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
				})
				synctest.Wait()
				faulty.Partition()
				wg.Wait()
				faulty.Heal()
				if !errors.Is(err, c.want) {
					t.Errorf("Acquire() = %v, want %v", err, c.want)
				}
				if epoch := epochOf(t, faulty, "k"); epoch != c.epoch {
					t.Errorf("epoch is %d, want %d", epoch, c.epoch)
				}
			})
		})
	}
}

// The hook must run once: not for the rejected acquire, and not after its removal. It records the epoch from its
// argument and from the store, which shows that the grant is already applied.
func TestFaultyAfterAcquire(t *testing.T) {
	faulty := newFaulty()
	var seen []uint64
	faulty.AfterAcquire(func(result lease.Result) {
		seen = append(seen, result.Record.Epoch, epochOf(t, faulty, "k"))
	})
	acquire(t, faulty, "k")
	_, err := faulty.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
	if lease.CodeOf(err) != lease.CodeHeld {
		t.Errorf("second Acquire() = %v, want LEASE_HELD", err)
	}
	faulty.AfterAcquire(nil)
	acquire(t, faulty, "other")
	if len(seen) != 2 || seen[0] != 1 || seen[1] != 1 {
		t.Errorf("hook saw epochs %v, want [1 1]", seen)
	}
}

func TestFaultyMaxInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		faulty := newFaulty()
		callAll(t.Context(), faulty)
		if peak := faulty.MaxInFlight(); peak != 1 {
			t.Errorf("MaxInFlight() after sequential calls = %d, want 1", peak)
		}
		faulty.FailAll(leasetest.Get, leasetest.Fault{DelayBefore: time.Second})
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() { epochOf(t, faulty, "k") })
		}
		wg.Wait()
		// The sixth Get is that of callAll.
		if peak, calls := faulty.MaxInFlight(), faulty.Calls(leasetest.Get); peak != 5 || calls != 6 {
			t.Errorf("MaxInFlight() = %d, Calls() = %d; want 5 and 6", peak, calls)
		}
	})
}

func TestFaultyAppliesRenewalFaultsToSessions(t *testing.T) {
	for _, method := range []leasetest.Method{leasetest.Renew, leasetest.BatchRenew, leasetest.RenewSession} {
		faulty := newFaulty()
		faulty.FailNext(method, leasetest.Fault{LoseResponse: true})
		faulty.FailAll(method, leasetest.Fault{Err: lease.ErrUnavailable})
		for _, want := range []error{lease.ErrOutcomeUnknown, lease.ErrUnavailable} {
			_, err := faulty.RenewSession(t.Context(), lease.RenewSessionRequest{Session: 1, Owner: "o"})
			if !errors.Is(err, want) {
				t.Errorf("RenewSession() with a fault for %s = %v, want %v", method, err, want)
			}
		}
	}
}
