package shards_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/shards"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestDeadReplicaIsReplacedWithinTTL(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		dead := s.start("r1")
		s.start("r2")
		s.start("r3")
		time.Sleep(settled)
		dead.store.Hang()
		time.Sleep(ttl + time.Second)
		s.wantLoads("r2:10 r3:10")
		dead.store.Heal()
		time.Sleep(settled)
		s.wantLoads("r1:6 r2:7 r3:7")
	})
}

// This store's clock keeps running, so the leases expire.
func TestKeysAreReacquiredAfterLongOutage(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		all := []*replica{s.start("r1"), s.start("r2"), s.start("r3")}
		time.Sleep(settled)
		for _, r := range all {
			r.store.Partition()
		}
		time.Sleep(2 * ttl)
		s.wantLoads("")
		for _, r := range all {
			r.store.Heal()
		}
		time.Sleep(ttl)
		s.wantLoads("r1:6 r2:7 r3:7")
	})
}

func TestShortOutageMovesNothing(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		all := []*replica{s.start("r1"), s.start("r2"), s.start("r3")}
		time.Sleep(settled)
		before := s.owned()
		for _, r := range all {
			r.store.Partition()
		}
		time.Sleep(ttl / 3)
		for _, r := range all {
			r.store.Heal()
		}
		time.Sleep(settled)
		if n, workStarts := s.moved(before), s.workStarts(); n != 0 || workStarts != 20 {
			t.Errorf("%d keys moved and work started %d times, want 0 and 20", n, workStarts)
		}
	})
}

// With a large margin, holders are fenced long before their leases expire, and resume at the same
// epochs.
func TestLeasesResumeAfterOutage(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		r := s.start("r1", func(c *shards.Config) { c.Holder.Margin = ttl * 8 / 10 })
		time.Sleep(settled)
		r.store.Partition()
		time.Sleep(ttl / 2)
		s.wantLoads("")
		r.store.Heal()
		time.Sleep(settled)
		s.wantLoads("r1:20")
		for _, shard := range r.Status().Shards {
			if shard.Epoch != 1 || shard.State != shards.Working {
				t.Errorf("shard = %+v, want working at epoch 1", shard)
			}
		}
	})
}

func TestRunReturnsInAnOutage(t *testing.T) {
	for name, startOutage := range map[string]func(*store){"unavailable": func(s *store) { s.Partition() }, "hangs": func(s *store) { s.Hang() }} {
		t.Run(name, func(t *testing.T) {
			withService(t, func(t *testing.T, s *service) {
				r := s.start("r1")
				time.Sleep(settled)
				startOutage(r.store)
				before := time.Now()
				unreleased, ok := errors.AsType[*holder.NotReleasedError](r.stop())
				if took := time.Since(before); took > 4*time.Second || !ok || len(unreleased.Leases) != 21 {
					t.Errorf("stop took %v and returned %v, want 21 unreleased leases within 4s", took, unreleased)
				}
				r.store.Heal()
			})
		})
	}
}

// Concurrent acquires are limited, and renewals and releases are batched.
func TestManyKeysNeedFewRequests(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		const keys = 600
		many := func(c *shards.Config) { c.Keys = tenants(keys); c.MaxMoves = 50 }
		s.latency = time.Millisecond
		first := s.start("r1", many)
		time.Sleep(settled)
		if n := first.store.MaxInFlight(); n > 64+10 {
			t.Errorf("got %d concurrent requests, want at most 74", n)
		}
		renewals := func() int {
			return first.store.Calls(leasetest.RenewSession) + first.store.Calls(leasetest.BatchRenew) + first.store.Calls(leasetest.Renew)
		}
		calls := renewals()
		time.Sleep(time.Minute)
		calls = renewals() - calls
		if calls > 200 {
			t.Errorf("%d requests a minute to renew %d leases, want at most 200", calls, keys)
		}
		assert.NoError(t, first.stop())
		if n := first.store.Calls(leasetest.Release) + first.store.Calls(leasetest.BatchRelease); n > 10 {
			t.Errorf("got %d requests to release %d leases, want at most 10", n, keys)
		}
	})
}

func TestRunIsRestartableButNotConcurrent(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		r := s.start("r1")
		time.Sleep(settled)
		if err := r.Run(t.Context()); err == nil {
			t.Error("a concurrent Run succeeded")
		}
		assert.NoError(t, r.stop())
		if got := r.Status(); got.Member != "r1" || got.Shards != nil {
			t.Errorf("Status() after stop = %+v, want r1 without shards", got)
		}
		ctx, cancel := context.WithTimeout(t.Context(), settled)
		defer cancel()
		assert.NoError(t, r.Run(ctx))
		if n := s.workStarts(); n != 40 {
			t.Errorf("work started %d times, want 40", n)
		}
	})
}

func TestBlockedLoggerDoesNotDelayMovesOrFencing(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		blocked := s.start("r1", func(c *shards.Config) { c.Holder.Logger = slog.New(logtest.Blocked(t.Context())) })
		time.Sleep(settled)
		s.wantLoads("r1:20")
		s.start("r2")
		time.Sleep(settled)
		s.wantLoads("r1:10 r2:10")
		blocked.store.Partition()
		time.Sleep(ttl + settled)
		s.wantLoads("r2:20")
		blocked.store.Heal()
		time.Sleep(ttl)
		assert.NoError(t, blocked.stop())
	})
}
