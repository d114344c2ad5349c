package shards_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/shards"
)

func TestKeyMovesOnlyAfterWorkStops(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		var stopping atomic.Bool
		slow := func(c *shards.Config) {
			c.Work = func(ctx context.Context, l *holder.Lease) error {
				if ctx.Err() != nil {
					return nil
				}
				s.enter(l)
				defer s.leave(l)
				<-ctx.Done()
				if stopping.Load() {
					return nil
				}
				if moved, ok := errors.AsType[*shards.MovedError](context.Cause(ctx)); !ok || moved.To != "r2" || moved.Key != l.Key() {
					t.Errorf("cause = %v, want a MovedError to r2", context.Cause(ctx))
				}
				time.Sleep(3 * ttl)
				return l.Check()
			}
			c.MaxMoves = 4
		}
		first := s.start("r1", slow)
		time.Sleep(settled)
		s.start("r2")
		time.Sleep(settled)
		s.wantLoads("r1:20")
		moving := 0
		for _, shard := range first.Status().Shards {
			if shard.State == shards.Moving {
				moving++
			}
		}
		if moving != 4 {
			t.Errorf("%d keys are moving, want 4", moving)
		}
		time.Sleep(3 * ttl)
		s.wantLoads("r1:16 r2:4")
		time.Sleep(6*ttl + settled)
		s.wantLoads("r1:10 r2:10")
		stopping.Store(true)
	})
}

// The target member leaves before it receives its keys.
func TestWorkRestartsAfterAbortedMove(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		s.start("r1", func(c *shards.Config) {
			c.Work = func(ctx context.Context, l *holder.Lease) error {
				defer time.Sleep(3 * ttl)
				return s.work(ctx, l)
			}
		})
		time.Sleep(settled)
		second := s.start("r2")
		time.Sleep(settled)
		s.wantLoads("r1:10")
		_ = second.stop()
		time.Sleep(3*ttl + settled)
		s.wantLoads("r1:20")
	})
}

func TestKeyAwaitingMoveIsReleasedWhenWorkReturns(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		finish := make(chan struct{})
		first := s.start("r1", func(c *shards.Config) {
			c.MaxMoves = 1
			c.Work = func(ctx context.Context, l *holder.Lease) error {
				select {
				case <-finish:
				case <-ctx.Done():
					time.Sleep(time.Minute)
				}
				return nil
			}
		})
		time.Sleep(settled)
		s.start("r2")
		time.Sleep(settled)
		if got := first.Status().Shards; len(got) != 20 || !slices.ContainsFunc(got, func(s shards.Shard) bool { return s.State == shards.Working && s.To == "r2" }) {
			t.Errorf("Status().Shards = %+v, want 20, with one working and assigned to r2", got)
		}
		close(finish)
		time.Sleep(settled)
		s.wantLoads("r2:9")
		if n := len(first.Status().Shards); n != 11 {
			t.Errorf("r1 has %d shards, want 11", n)
		}
	})
}

func TestWorkRestartsWithBackoff(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		var mu sync.Mutex
		var began []time.Time
		failed := errors.New("no such table")
		r := s.start("r1", func(c *shards.Config) {
			c.Keys = []string{"tenants/00"}
			c.Work = func(context.Context, *holder.Lease) error {
				mu.Lock()
				defer mu.Unlock()
				began = append(began, time.Now())
				return failed
			}
		})
		time.Sleep(2 * time.Minute)
		mu.Lock()
		defer mu.Unlock()
		if n := len(began); n < 15 || n > 30 {
			t.Errorf("work started %d times in 2 minutes, want 15 to 30", n)
		}
		if last := began[len(began)-1].Sub(began[len(began)-2]); last < 5*time.Second || last > 10*time.Second {
			t.Errorf("last backoff = %v, want 5s to 10s", last)
		}
		got := r.Status().Shards
		if len(got) != 1 || got[0].State != shards.BackingOff || !errors.Is(got[0].Err, failed) {
			t.Errorf("Status().Shards = %+v, want one backing off with the work's error", got)
		}
	})
}
