package leasetest_test

import (
	"context"
	"maps"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// watchSubject returns a Subject for a new Memory store whose watcher is wrapped by wrap.
func watchSubject(wrap func(lease.Watcher) lease.Watcher) leasetest.Subject {
	clock := newClock()
	store := leasetest.NewMemory(clock)
	return leasetest.Subject{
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
	bubble.Test(t, func(t *testing.T) {
		s := watchSubject(func(w lease.Watcher) lease.Watcher { return w })
		for range 2 { // the second run starts with a non-empty store
			for _, failure := range leasetest.RunWatch(t.Context(), s) {
				t.Errorf("%s: %v", failure.Check, failure.Err)
			}
		}
	})
}

func TestRunWatchFailsWithoutAWatcher(t *testing.T) {
	if failures := leasetest.RunWatch(t.Context(), subject(healthy)); len(failures) != len(leasetest.WatchChecks()) {
		t.Errorf("%d checks failed, want %d", len(failures), len(leasetest.WatchChecks()))
	}
}

// Every watch check can fail, and every broken watcher fails the checks that cover its bug.
func TestBrokenWatchersFail(t *testing.T) {
	caught := map[string]bool{}
	for name, c := range brokenWatchers() {
		t.Run(name, func(t *testing.T) {
			failed := failuresIn(t, func(t *testing.T) []leasetest.Failure { return leasetest.RunWatch(t.Context(), watchSubject(c.wrap)) })
			checkFailed(t, failed, c.mustFail, c.mustPass)
			maps.Copy(caught, failed)
		})
	}
	checkAllCaught(t, caught, leasetest.WatchChecks())
}
