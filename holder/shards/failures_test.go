package shards_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/shards"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestAReplicaThatDiesIsSucceededWithinATTL(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		dead := s.start("r1")
		s.start("r2")
		s.start("r3")
		time.Sleep(settled)
		dead.store.Hang()
		time.Sleep(ttl + time.Second)
		s.want("r2:10 r3:10")
		dead.store.Heal()
		time.Sleep(settled)
		s.want("r1:6 r2:7 r3:7")
	})
}

// An outage that is longer than a ttl: the clock of this store goes on, and leases end.
func TestAfterAnOutageEachKeyHasItsOwnerAgain(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		all := []*replica{s.start("r1"), s.start("r2"), s.start("r3")}
		time.Sleep(settled)
		for _, r := range all {
			r.store.Partition()
		}
		time.Sleep(2 * ttl)
		s.want("")
		for _, r := range all {
			r.store.Heal()
		}
		time.Sleep(ttl)
		s.want("r1:6 r2:7 r3:7")
	})
}

// In an outage shorter than what the store keeps nothing moves, and epochs stay.
func TestAShortOutageMovesNothing(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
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
		if n, begun := s.moved(before), s.begun(); n != 0 || begun != 20 {
			t.Errorf("%d keys moved, %d works began", n, begun)
		}
	})
}

// Where the holders stop long before the store ends their leases, they take them up again
// under the same epochs.
func TestAfterAnOutageLeasesAreResumed(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		r := s.start("r1", func(c *shards.Config) { c.Holder.Margin = ttl * 8 / 10 })
		time.Sleep(settled)
		r.store.Partition()
		time.Sleep(ttl / 2)
		s.want("")
		r.store.Heal()
		time.Sleep(settled)
		s.want("r1:20")
		for _, shard := range r.Status().Shards {
			if shard.Epoch != 1 || shard.State != shards.Working {
				t.Errorf("%+v", shard)
			}
		}
	})
}

func TestRunReturnsInAnOutage(t *testing.T) {
	for name, begin := range map[string]func(*store){"refused": func(s *store) { s.Partition() }, "hangs": func(s *store) { s.Hang() }} {
		t.Run(name, func(t *testing.T) {
			inService(t, func(t *testing.T, s *service) {
				r := s.start("r1")
				time.Sleep(settled)
				begin(r.store)
				before := time.Now()
				left, ok := errors.AsType[*holder.NotReleasedError](r.stop())
				if took := time.Since(before); took > 4*time.Second || !ok || len(left.Leases) != 21 {
					t.Errorf("after %v: %v", took, left)
				}
				r.store.Heal()
			})
		})
	}
}

// Leases are acquired few at a time, and renewed and given back many in one request.
func TestManyKeysCostFewRequestsAtATime(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		const keys = 600
		many := func(c *shards.Config) { c.Keys = tenants(keys); c.MaxMoves = 50 }
		s.latency = time.Millisecond
		first := s.start("r1", many)
		time.Sleep(settled)
		if n := first.store.MaxInFlight(); n > 64+10 {
			t.Errorf("%d requests at a time", n)
		}
		calls := first.store.Calls(leasetest.BatchRenew) + first.store.Calls(leasetest.Renew)
		time.Sleep(time.Minute)
		calls = first.store.Calls(leasetest.BatchRenew) + first.store.Calls(leasetest.Renew) - calls
		if calls > 200 {
			t.Errorf("%d requests a minute to renew %d leases", calls, keys)
		}
		if err := first.stop(); err != nil {
			t.Error(err)
		}
		if n := first.store.Calls(leasetest.Release) + first.store.Calls(leasetest.BatchRelease); n > 10 {
			t.Errorf("%d requests to give back %d leases", n, keys)
		}
	})
}

func TestRunAgain(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		r := s.start("r1")
		time.Sleep(settled)
		if err := r.Run(t.Context()); err == nil {
			t.Error("it runs twice")
		}
		if err := r.stop(); err != nil {
			t.Error(err)
		}
		if got := r.Status(); got.Member != "r1" || got.Shards != nil {
			t.Errorf("status of a replica that does not run: %+v", got)
		}
		ctx, cancel := context.WithTimeout(t.Context(), settled)
		defer cancel()
		if err := r.Run(ctx); err != nil {
			t.Error(err)
		}
		if n := s.begun(); n != 40 {
			t.Errorf("%d works have begun", n)
		}
	})
}

func TestBlockedLoggerDoesNotDelayMovesOrFencing(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		blocked := s.start("r1", func(c *shards.Config) { c.Holder.Logger = slog.New(logtest.Blocked(t.Context())) })
		time.Sleep(settled)
		s.want("r1:20")
		s.start("r2")
		time.Sleep(settled)
		s.want("r1:10 r2:10")
		blocked.store.Partition()
		time.Sleep(ttl + settled)
		s.want("r2:20")
		blocked.store.Heal()
		time.Sleep(ttl)
		if err := blocked.stop(); err != nil {
			t.Error(err)
		}
	})
}
