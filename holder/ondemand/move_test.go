package ondemand_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
)

// These tests use the fleet of placer_test.go, on a fake clock.

const optionalMoveTimeout = 2 * time.Minute

// gaps records for how long keys are between their stop and the end of their next start.
type gaps struct {
	mu        sync.Mutex
	stoppedAt map[string]time.Time
	longest   time.Duration
}

func (g *gaps) stop(_ context.Context, l *holder.Lease, _ *int) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stoppedAt[l.Key()] = time.Now()
	return nil
}

// start returns the hook of an application whose workers take each of the durations in turn for a key.
func (g *gaps) start(workers int, durations ...time.Duration) ondemand.Hook[int] {
	busy := make(chan struct{}, workers)
	var starts atomic.Int64
	return func(_ context.Context, l *holder.Lease, _ *int) error {
		busy <- struct{}{}
		time.Sleep(durations[int(starts.Add(1))%len(durations)])
		<-busy
		g.mu.Lock()
		defer g.mu.Unlock()
		g.longest = max(g.longest, time.Since(g.stoppedAt[l.Key()]))
		return nil
	}
}

func TestDrainStopsKeysOnlyAsFastAsTheyStart(t *testing.T) {
	const keys = 600
	for _, c := range []struct {
		workers int
		start   time.Duration
		within  time.Duration // a quarter more than the workers need, or the time to open the window
	}{
		{1, 5 * time.Millisecond, keys * 5 * time.Millisecond * 5 / 4},
		{1, 50 * time.Millisecond, keys * 50 * time.Millisecond * 5 / 4},
		{32, 300 * time.Millisecond, keys / 32 * 300 * time.Millisecond * 5 / 4},
		{keys, 700 * time.Millisecond, 8 * 750 * time.Millisecond},
	} {
		t.Run(fmt.Sprint(c.workers, " workers of ", c.start), func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				g := &gaps{stoppedAt: map[string]time.Time{}}
				a := f.joinOwner(keys, config{Stop: g.stop, DrainTimeout: time.Minute})
				b := f.joinOne(config{Start: g.start(c.workers, c.start), DrainTimeout: time.Minute})
				f.beginDrain(a)
				f.within(c.within, b.owns(keys))
				require.Less(f, g.longest, time.Second)
			})
		})
	}
}

// Starts that merely differ are no queue. If the drain took them for one, it would leave most keys until its timeout.
func TestDrainOfMixedStartTimes(t *testing.T) {
	const keys, ms = 300, time.Millisecond
	starts := []time.Duration{50 * ms, 900 * ms, 400 * ms, 700 * ms, 120 * ms, 1000 * ms, 550 * ms, 300 * ms, 800 * ms}
	for _, c := range []struct {
		workers int
		within  time.Duration
	}{
		{keys, 10 * time.Second},
		{16, keys / 16 * 536 * ms * 5 / 4}, // a quarter more than the workers need
	} {
		t.Run(fmt.Sprint(c.workers, " workers"), func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				g := &gaps{stoppedAt: map[string]time.Time{}}
				a := f.joinOwner(keys, config{Stop: g.stop, DrainTimeout: time.Minute})
				b := f.joinOne(config{Start: g.start(c.workers, starts...), DrainTimeout: time.Minute})
				f.beginDrain(a)
				f.within(c.within, b.owns(keys))
				require.Less(f, g.longest, slices.Max(starts)+time.Second)
			})
		})
	}
}

// The last keys still admit requests long after the drain has begun, and each of those gets the whole timeout.
func TestLateMoveOfADrainGetsTheWholeTimeout(t *testing.T) {
	for name, drain := range map[string]func(*replica, context.Context) error{
		"Drain": func(r *replica, ctx context.Context) error { return r.Drain(ctx) },
		"HandOver": func(r *replica, ctx context.Context) error {
			return errors.Join(r.HandOver(ctx, func(*int) bool { return false }), r.Cut(ctx))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				a := f.joinOwner(2, config{})
				f.joinSuccessor(time.Hour, config{})
				drained := make(chan error, 1)
				go func() { drained <- drain(a, f.Context()) }()
				time.Sleep(10 * time.Second)
				finishing, endless := a.use("k/0"), a.use("k/1")
				context.AfterFunc(endless.Context, endless.Done)

				time.Sleep(ondemand.DefaultDrainTimeout - time.Second)
				require.NoError(f, finishing.Check())
				require.Positive(f, a.DrainTimeLeft())
				finishing.Done()
				time.Sleep(3 * time.Second)
				require.Error(f, endless.Context.Err())
				require.NoError(f, <-drained)
			})
		})
	}
}

// Every fifth key starts at once, as an empty tenant does. That must not hide the queue of the others.
func TestDrainNoticesAQueueThatSomeKeysBypass(t *testing.T) {
	const keys = 400
	withFleet(t, func(f *fleet) {
		g := &gaps{stoppedAt: map[string]time.Time{}}
		queued := g.start(1, 30*time.Millisecond, 70*time.Millisecond)
		var starts atomic.Int64
		a := f.joinOwner(keys, config{Stop: g.stop, DrainTimeout: time.Minute})
		b := f.joinOne(config{DrainTimeout: time.Minute, Start: func(ctx context.Context, l *holder.Lease, state *int) error {
			if starts.Add(1)%5 == 0 {
				return nil
			}
			return queued(ctx, l, state)
		}})
		f.beginDrain(a)
		f.within(keys*50*time.Millisecond, b.owns(keys))
		require.Less(f, g.longest, 1500*time.Millisecond)
	})
}

// The keys wait for their requests, and must not use up the turns meanwhile.
func TestBusyKeysHoldUpNoOtherKey(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOwner(100, config{DrainTimeout: time.Minute})
		for _, key := range keys(20) {
			a.use(key)
		}
		b := f.joinOne(config{DrainTimeout: time.Minute})
		f.beginDrain(a)
		f.within(3*time.Second, b.owns(80))
	})
}

func TestOptionalMoveWaitsForAMomentThatCutsNothing(t *testing.T) {
	for _, c := range []struct {
		name             string
		priority         int
		stream           bool
		lasts, movesFrom time.Duration // after the peer has joined
	}{
		{"failback, request", 1, false, 100 * time.Second, 100 * time.Second},
		{"failback, stream", 1, true, 100 * time.Second, 100 * time.Second},
		{"failback, subscription", 1, false, forever, optionalMoveTimeout + 9*time.Second},
		{"balance, request", 0, false, 100 * time.Second, 100 * time.Second},
		{"balance, subscription", 0, false, forever, optionalMoveTimeout - time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				a := f.joinOne(config{Keys: keys(2), Address: "a"})
				var routes []*ondemand.Route[int]
				for _, key := range keys(2) {
					route := a.use(key)
					if c.stream {
						route.Stream()
					}
					routes = append(routes, route)
				}
				b := f.joinOne(config{Keys: keys(2), Address: "b", Priority: c.priority})
				time.Sleep(c.movesFrom - time.Second)
				for _, route := range routes {
					require.NoError(f, route.Check())
					time.AfterFunc(c.lasts-c.movesFrom, route.Done)
				}
				f.within(3*time.Second, func() bool { return b.Metrics().Keys > 0 })
			})
		})
	}
}

func TestDrainEndsTheWaitOfAnOptionalMove(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{Keys: keys(1), Address: "a"})
		a.use("k/0")
		b := f.joinOne(config{Keys: keys(1), Address: "b", Priority: 1})
		time.Sleep(20 * time.Second)
		f.beginDrain(a)
		f.within(ondemand.DefaultDrainTimeout+tick, b.owns(1))
	})
}

func TestOptionalMoveEndsWhenItsTargetBecomesUnfit(t *testing.T) {
	for name, priority := range map[string]int{"balance": 0, "failback": 1} {
		for _, mode := range []ondemand.Mode{ondemand.ModeCordoned, ondemand.ModeOffloading, ondemand.ModeEvacuating} {
			t.Run(fmt.Sprint(name, ", mode ", mode), func(t *testing.T) {
				withFleet(t, func(f *fleet) {
					a := f.joinOne(config{Keys: keys(2), Address: "a"})
					routes := []*ondemand.Route[int]{a.use("k/0"), a.use("k/1")}
					b := f.joinOne(config{Keys: keys(2), Address: "b", Priority: priority})
					time.Sleep(20 * time.Second)
					b.SetMode(mode)
					time.Sleep(2 * optionalMoveTimeout)
					for _, route := range routes {
						require.NoError(f, route.Check())
						route.Done()
					}
					b.SetMode(ondemand.ModeNormal)
					f.within(time.Minute, func() bool { return b.Metrics().Keys > 0 })
				})
			})
		}
	}
}

// The best standby is the slowest to reach the cluster, so it would lose a race for the free key.
func TestFailedKeyGoesToTheHighestPriority(t *testing.T) {
	for name, configure := range map[string]func(c *config, fail ondemand.Hook[int]){
		"work":  func(c *config, fail ondemand.Hook[int]) { c.Work = fail },
		"start": func(c *config, fail ondemand.Hook[int]) { c.Start = fail },
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				c := config{Keys: keys(1), Priority: 100}
				configure(&c, func(context.Context, *holder.Lease, *int) error {
					time.Sleep(5 * time.Second)
					return errors.New("exited")
				})
				f.joinOne(c)
				worst := f.joinOne(config{Keys: keys(1)})
				f.latency = 50 * time.Millisecond
				best := f.joinOne(config{Keys: keys(1), Priority: 50})
				f.within(4*time.Second, func() bool { return best.Metrics().Keys+worst.Metrics().Keys > 0 })
				require.Equal(f, 1, best.Metrics().Keys)
			})
		})
	}
}

func TestFailedKeyDoesNotWaitLongForADeadFavorite(t *testing.T) {
	withFleet(t, func(f *fleet) {
		failed := make(chan struct{})
		f.joinOne(config{Keys: keys(1), Priority: 100, Work: func(context.Context, *holder.Lease, *int) error {
			<-failed
			return nil
		}})
		worst := f.joinOne(config{Keys: keys(1)})
		f.joinOne(config{Keys: keys(1), Priority: 50}).store.Partition()
		close(failed)
		f.within(500*time.Millisecond+tick, worst.owns(1))
	})
}
