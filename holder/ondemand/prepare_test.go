package ondemand_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests use the fleet of placer_test.go, on a fake clock.

const (
	forever = time.Hour
	tick    = 250 * time.Millisecond // a tick of the placer, and a few messages
)

// successor is a replica with a slow Prepare.
type successor struct {
	*replica
	running, finished, canceled atomic.Int64 // calls of Prepare
}

// joinSuccessor starts a replica whose Prepare takes d.
func (f *fleet) joinSuccessor(d time.Duration, c config) *successor {
	s := &successor{}
	c.Prepare = func(ctx context.Context, _ string) {
		s.running.Add(1)
		defer s.running.Add(-1)
		select {
		case <-time.After(d):
			s.finished.Add(1)
		case <-ctx.Done():
			s.canceled.Add(1)
		}
	}
	s.replica = f.joinOne(c)
	return s
}

// joinOwner starts a replica with n keys, which it gives away only if it has to.
func (f *fleet) joinOwner(n int, c config) *replica {
	c.NoBalance = true
	r := f.joinOne(c)
	require.Zero(f, r.visit(n))
	return r
}

// within waits for a condition.
func (f *fleet) within(d time.Duration, condition func() bool) {
	f.Helper()
	require.Eventually(f, condition, d, 5*time.Millisecond)
}

func (r *replica) owns(n int) func() bool { return func() bool { return r.Metrics().Keys == n } }

func (s *successor) prepares(n int64) func() bool {
	return func() bool { return s.running.Load() == n }
}

func (f *fleet) beginDrain(r *replica) { go func() { _ = r.Drain(f.Context()) }() }

// The key fills the successor, which thus accepts no other.
func TestPrepareRunsWhileTheOwnerServes(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOwner(1, config{})
		b := f.joinSuccessor(8*time.Second, config{MaxKeys: 1})
		f.beginDrain(a)
		for range 7 {
			time.Sleep(time.Second)
			began := time.Now()
			b.wantRoute("k/0", a.Address())
			a.wantRoute("k/0", "epoch 1").Done()
			require.Zero(f, time.Since(began))
		}
		f.within(time.Second+tick, b.owns(1))
		require.EqualValues(f, 1, b.finished.Load())
	})
}

func TestPrepareThatIsFastOrPanicsAddsNoMessageOrDelay(t *testing.T) {
	for name, prepare := range map[string]func(context.Context, string){
		"fast":   func(context.Context, string) {},
		"panics": func(context.Context, string) { panic("test") },
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				a := f.joinOwner(1, config{})
				b := f.joinOne(config{Prepare: prepare})
				notices := b.countNotices()
				f.beginDrain(a)
				f.within(50*time.Millisecond, b.owns(1))
				time.Sleep(ttl)
				require.Zero(f, notices.Load())
			})
		})
	}
}

// countNotices counts the publications in which r says that it is preparing.
func (r *replica) countNotices() *atomic.Int64 {
	var n atomic.Int64
	r.store.AfterAcquire(func(result lease.Result) {
		if strings.Contains(result.Record.Attributes["messages"], "preparing") {
			n.Add(1)
		}
	})
	return &n
}

// Prepare never finishes. The keys must reach the successor without a request, also those beyond the drain's window.
func TestPrepareEndsInTimeForTheDrain(t *testing.T) {
	drain := func(ctx context.Context, r *replica) error { return r.Drain(ctx) }
	for name, test := range map[string]struct {
		keys             int
		owner, successor time.Duration // the drain timeouts
		drain            func(context.Context, *replica) error
		want             time.Duration
	}{
		"short timeout of the owner":     {3, 4 * time.Second, time.Minute, drain, 3 * time.Second},
		"short timeout of the successor": {3, time.Hour, 4 * time.Second, drain, 4 * time.Second},
		"more keys than the window":      {600, 8 * time.Second, time.Minute, drain, 6 * time.Second},
		"deadline of the context": {3, time.Minute, time.Minute, func(ctx context.Context, r *replica) error {
			ctx, cancel := context.WithTimeout(ctx, 8*time.Second)
			defer cancel()
			return r.Shutdown(ctx)
		}, 3 * time.Second},
		"hand over and cut": {3, 4 * time.Second, time.Minute, func(ctx context.Context, r *replica) error {
			return errors.Join(r.HandOver(ctx, func(*int) bool { return false }), r.Cut(ctx))
		}, 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				a := f.joinOwner(test.keys, config{DrainTimeout: test.owner})
				b := f.joinSuccessor(forever, config{DrainTimeout: test.successor})
				began := time.Now()
				require.NoError(f, test.drain(f.Context(), a))
				require.WithinRange(f, time.Now(), began.Add(test.want), began.Add(test.want+time.Second))
				f.within(tick, b.owns(test.keys))
				require.EqualValues(f, min(test.keys, 256), b.canceled.Load())
			})
		})
	}
}

// The owner stops the key after 3 s, which takes 3 s more. Meanwhile, it must not turn away the successor, which first
// says that it is preparing, and then claims the key.
func TestPrepareThatOutlastsTheOfferStillGetsTheKey(t *testing.T) {
	withFleet(t, func(f *fleet) {
		slowStop := func(context.Context, *holder.Lease, *int) error {
			time.Sleep(3 * time.Second)
			return nil
		}
		a := f.joinOwner(1, config{DrainTimeout: 4 * time.Second, Stop: slowStop})
		b := f.joinSuccessor(5*time.Second, config{})
		require.NoError(f, a.Drain(f.Context()))
		f.within(tick, b.owns(1))
		require.EqualValues(f, 1, b.finished.Load())
	})
}

// Each key has a request that outlasts the drain, as an event stream does. There are more keys than one batch of offers.
func TestPrepareRunsWhileAKeyWaitsForItsCallers(t *testing.T) {
	withFleet(t, func(f *fleet) {
		const keys = 300
		a := f.joinOwner(keys, config{DrainTimeout: time.Minute})
		b := f.joinSuccessor(time.Second, config{DrainTimeout: time.Minute})
		for i := range keys {
			route := a.wantRoute(fmt.Sprint("k/", i), "epoch 1")
			context.AfterFunc(route.Context, route.Done)
		}
		time.Sleep(time.Second)
		f.beginDrain(a)
		f.within(30*time.Second, func() bool { return b.finished.Load() == keys })
		require.True(f, a.owns(keys)())
		f.within(time.Minute, b.owns(keys))
	})
}

func TestPrepareDoesNotDelayAKeyThatCannotWait(t *testing.T) {
	for name, test := range map[string]struct {
		event  func(a *replica, failWork func())
		within time.Duration
	}{
		"evacuation":  {func(a *replica, _ func()) { a.SetMode(ondemand.ModeEvacuating) }, 50 * time.Millisecond},
		"failed work": {func(_ *replica, failWork func()) { failWork() }, 50 * time.Millisecond},
		"lost owner":  {func(a *replica, _ func()) { a.store.Partition() }, ttl + tick},
		"long request": {func(a *replica, _ func()) {
			time.AfterFunc(time.Second, a.wantRoute("k/0", "epoch 1").Done)
		}, time.Second + tick},
	} {
		// The event comes before or after the owner learns that its peer is preparing.
		for _, after := range []time.Duration{100 * time.Millisecond, 3 * time.Second} {
			t.Run(name+" after "+after.String(), func(t *testing.T) {
				withFleet(t, func(f *fleet) {
					failed := make(chan struct{})
					work := func(ctx context.Context, _ *holder.Lease, _ *int) error {
						select {
						case <-ctx.Done():
						case <-failed:
						}
						return nil
					}
					a := f.joinOwner(1, config{DrainTimeout: time.Minute, Work: work})
					b := f.joinSuccessor(forever, config{DrainTimeout: time.Minute})
					f.beginDrain(a)
					time.Sleep(after)
					require.EqualValues(f, 1, b.running.Load())
					test.event(a, func() { close(failed) })
					f.within(test.within, b.owns(1))
					require.EqualValues(f, 1, b.canceled.Load())
				})
			})
		}
	}
}

func TestPrepareIsSkippedInAnEvacuation(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOwner(3, config{})
		b := f.joinSuccessor(forever, config{})
		a.SetMode(ondemand.ModeEvacuating)
		f.within(tick, b.owns(3))
		require.Zero(f, b.canceled.Load())
	})
}

func TestPrepareEndsIfAnotherWaiterGetsTheKey(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOwner(1, config{DrainTimeout: 4 * time.Second})
		stranger := f.joinOne(config{Service: "other"})
		go func() {
			_, err := stranger.Holder().Await(f.Context(), "k/0")
			assert.NoError(f, err)
		}()
		b := f.joinSuccessor(forever, config{DrainTimeout: time.Minute})
		require.NoError(f, a.Shutdown(f.Context()))
		f.within(time.Second, func() bool { return b.canceled.Load() == 1 })
	})
}

func TestPrepareMovesToAnotherPeerIfTheFirstStopsAccepting(t *testing.T) {
	for name, event := range map[string]func(*fleet, *replica){
		"drain":      func(f *fleet, b *replica) { f.beginDrain(b) },
		"evacuation": func(_ *fleet, b *replica) { b.SetMode(ondemand.ModeEvacuating) },
		"cordon":     func(_ *fleet, b *replica) { b.SetMode(ondemand.ModeCordoned) },
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				a := f.joinOwner(1, config{})
				b := f.joinSuccessor(forever, config{})
				f.beginDrain(a)
				c := f.joinSuccessor(3*time.Second, config{})
				require.EqualValues(f, 1, b.running.Load())
				event(f, b.replica)
				f.within(tick, b.prepares(0))
				f.within(3*time.Second+tick, c.owns(1))
				require.EqualValues(f, 1, c.finished.Load())
			})
		})
	}
}

func TestPrepareEndsIfTheOwnerCannotReachThePeer(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.visit(2)
		b := f.joinSuccessor(forever, config{})
		f.within(ttl, b.prepares(1))
		time.Sleep(time.Second)
		f.unreachable.Store(b.Address(), true)
		f.within(time.Second+2*tick, b.prepares(0))
		f.wantBalance(2, a)
	})
}

func TestPrepareDoesNotHideADeadPeer(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOwner(1, config{DrainTimeout: time.Minute})
		b := f.joinSuccessor(forever, config{DrainTimeout: time.Minute})
		f.beginDrain(a)
		time.Sleep(5 * time.Second)
		require.Equal(f, 1, a.Metrics().Keys)
		b.store.Partition()
		f.within(2*time.Second+tick, a.owns(0))
		require.Zero(f, a.Metrics().Peers)
	})
}

func TestPrepareSurvivesALostMessage(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOwner(1, config{})
		b := f.joinSuccessor(8*time.Second, config{})
		f.beginDrain(a)
		time.Sleep(450 * time.Millisecond) // the next publication is the first to say that b is preparing
		b.store.FailNext(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
		f.within(ttl, b.owns(1))
		require.EqualValues(f, 1, b.finished.Load())
	})
}

// The successor's messages stop for longer than an offer lasts.
func TestPrepareReopensAnExpiredOfferForBalance(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.visit(2)
		b := f.joinSuccessor(12*time.Second, config{})
		f.within(ttl, b.prepares(1))
		b.store.FailNext(leasetest.Release, leasetest.Fault{DelayBefore: 3 * time.Second})
		f.wantBalance(2, a, b.replica)
		require.EqualValues(f, 1, b.finished.Load())
		require.Zero(f, b.canceled.Load())
	})
}

func TestBalancingOffersFewKeysAtATimeToPeersThatPrepare(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.visit(90)
		f.starts.Store(0)
		b, c := f.joinSuccessor(3*time.Second, config{}), f.joinSuccessor(3*time.Second, config{})
		for range 100 {
			require.LessOrEqual(f, b.running.Load()+c.running.Load(), int64(10))
			time.Sleep(100 * time.Millisecond)
		}
		moves := f.wantBalance(90, a, b.replica, c.replica)
		require.Equal(f, 90-a.Metrics().Keys, moves, "each key moves once")
		require.EqualValues(f, moves, b.finished.Load()+c.finished.Load())
		require.Zero(f, b.canceled.Load()+c.canceled.Load())
	})
}

func TestBalancingCountsAKeyOnceWhileItIsPrepared(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.visit(8)
		f.starts.Store(0)
		b := f.joinSuccessor(10*time.Second, config{})
		require.Equal(f, 4, f.wantBalance(8, a, b.replica))
	})
}
