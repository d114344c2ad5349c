package leasetest_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// The first update of a watch has only its position, so most tests skip it. acquire takes a key for a minute.

// follow runs a watch in the background until the test ends, and returns its updates.
func follow(t *testing.T, w lease.Watcher, req lease.WatchRequest) <-chan lease.WatchUpdate {
	updates := make(chan lease.WatchUpdate)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for u, err := range w.Watch(ctx, req) {
			if err != nil {
				if ctx.Err() == nil {
					t.Errorf("Watch(%+v) failed: %v", req, err)
				}
				return
			}
			select {
			case updates <- u:
			case <-ctx.Done():
			}
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return updates
}

// wantNoUpdate fails the test if an update is pending once all goroutines are blocked.
func wantNoUpdate(t *testing.T, updates <-chan lease.WatchUpdate) {
	t.Helper()
	synctest.Wait()
	select {
	case u := <-updates:
		t.Errorf("Watch() yielded %+v, want no update", u)
	default:
	}
}

func wantEvent(t *testing.T, u lease.WatchUpdate, kind lease.EventKind, key string) {
	t.Helper()
	if len(u.Events) != 1 || u.Events[0].Kind != kind || u.Events[0].Record.Key != key {
		t.Errorf("Watch() yielded %+[3]v, want one %[2]v event for %[1]q", key, kind, u)
	}
}

func TestMemoryWatchReportsExpiryOnManualClock(t *testing.T) {
	for name, clock := range map[string]interface {
		lease.Clock
		Advance(time.Duration)
	}{
		"manual":   newClock(),
		"jumping":  leasetest.NewJumpingClock(time.Now()),
		"embedded": struct{ *leasetest.ManualClock }{newClock()},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := leasetest.NewMemory(clock)
				updates := follow(t, store, lease.WatchRequest{})
				<-updates
				start := time.Now()
				acquire(t, store, "k")
				wantEvent(t, <-updates, lease.Acquired, "k")
				clock.Advance(time.Minute - 1)
				wantNoUpdate(t, updates)
				clock.Advance(1)
				wantEvent(t, <-updates, lease.Expired, "k")
				if waited := time.Since(start); waited != 0 {
					t.Errorf("expiry was reported after %v, want immediately", waited)
				}
			})
		})
	}
}

func TestMemoryWatchReportsExpiryOnSystemClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := leasetest.NewMemory(lease.NewSystemClock())
		updates := follow(t, store, lease.WatchRequest{})
		<-updates
		start := time.Now()
		acquire(t, store, "k")
		for u := range updates {
			if len(u.Events) > 0 && u.Events[0].Kind == lease.Expired {
				if at := u.Events[0].At.Sub(u.Events[0].Record.LeaseUntil); at != 0 || time.Since(start) != time.Minute {
					t.Errorf("expiry was reported %v late, after %v; want exactly at 1m", at, time.Since(start))
				}
				return
			}
		}
	})
}

// customClock is a manual clock that does not notify the store when it advances.
type customClock struct{ manual *leasetest.ManualClock }

func (c customClock) Monotonic() time.Duration { return c.manual.Monotonic() }
func (c customClock) Wall() time.Time          { return c.manual.Wall() }

func TestMemoryWatchPollsCustomClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := customClock{newClock()}
		store := leasetest.NewMemory(clock)
		updates := follow(t, store, lease.WatchRequest{})
		<-updates
		acquire(t, store, "k")
		wantEvent(t, <-updates, lease.Acquired, "k")
		clock.manual.Advance(time.Minute)
		start := time.Now()
		wantEvent(t, <-updates, lease.Expired, "k")
		if waited := time.Since(start); waited > 100*time.Millisecond {
			t.Errorf("expiry was reported after %v, want at most 100ms", waited)
		}
	})
}

// With no lease held, a watch wakes only to report its position.
func TestMemoryWatchReportsPositionWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := leasetest.NewMemory(lease.NewSystemClock())
		updates := follow(t, store, lease.WatchRequest{})
		first, start := <-updates, time.Now()
		for range 10 {
			if u := <-updates; u.Position != first.Position || len(u.Events) > 0 {
				t.Errorf("update = %+v, want only position %v", u, first.Position)
			}
		}
		if passed := time.Since(start); passed != 40*time.Second {
			t.Errorf("ten updates took %v, want 40s", passed)
		}
	})
}

func TestMemoryWatchEndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		for _, err := range leasetest.NewMemory(newClock()).Watch(ctx, lease.WatchRequest{}) {
			if err == nil {
				continue
			}
			passed := time.Since(start)
			if passed != time.Second || !errors.Is(err, context.DeadlineExceeded) || lease.CodeOf(err) != "" {
				t.Errorf("watch ended after %v with %v, want DeadlineExceeded after 1s", passed, err)
			}
		}
	})
}
