package ondemand_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests check how keys spread over the replicas of one service, on a fake clock with a TTL of 10 s. Most start
// replicas with join, create keys with visit or use, and check with wantBalance where the keys end up. r.store is one
// replica's connection to the lease store, which a test can break.
//
// A key starts when it is requested, or on its own if it is "listed" in Config.Keys. A "caller" is a request that is
// using a key. To move a key, its owner offers it to a peer, waits for the callers, and cuts off any that remain.
//
// The sleeps follow from these defaults:
//
//	 3 s  how long an imbalance lasts before balancing begins; it then moves keys five times per second
//	 2 s  how long a peer has to respond to an offer
//	15 s  how long a move waits for callers
//
// Replicas talk through the store: each holds a "membership" lease, and acquires it again to publish new attributes. So
// a fault in Acquire also delays or loses their messages.

// fleet is the replicas of one service. It checks that a key never has two workers.
type fleet struct {
	service
	starts      atomic.Int64  // the calls of Start on all replicas
	working     sync.Map      // the keys whose Work is running
	unreachable sync.Map      // the addresses whose probes fail
	latency     time.Duration // delays each Acquire of the replicas that join next
	joined      int
}

func withFleet(t *testing.T, test func(*fleet)) {
	withService(t, func(s service) { test(&fleet{service: s, latency: 2 * time.Millisecond}) })
}

// join starts n replicas, and waits a second, so that they see their peers.
func (f *fleet) join(n int, c config) (replicas []*replica) {
	start, work, numbersAddresses := c.Start, c.Work, c.Address == "any"
	c.Holder = holder.Config{TTL: ttl, Logger: cmp.Or(c.Holder.Logger, slog.New(slog.DiscardHandler)), Clock: lease.NewSystemClock()}
	c.Start = func(ctx context.Context, l *holder.Lease, state *int) error {
		f.starts.Add(1)
		if start != nil {
			return start(ctx, l, state)
		}
		return nil
	}
	c.Work = func(ctx context.Context, l *holder.Lease, state *int) error {
		if work != nil {
			return work(ctx, l, state)
		}
		_, twice := f.working.Swap(l.Key(), l)
		assert.False(f, twice, "%s has two workers", l.Key())
		<-ctx.Done()
		time.Sleep(10 * time.Millisecond)
		f.working.Delete(l.Key())
		return nil
	}
	for range n {
		r := &replica{t: f.T, store: leasetest.NewFaulty(f.memory)}
		r.store.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: f.latency})
		f.joined++
		if c.Keys == nil || numbersAddresses {
			c.Address = fmt.Sprint("r", f.joined)
		}
		var err error
		r.Replica, err = ondemand.New(r.store, c)
		require.NoError(f, err)
		r.SetProbe(func(_ context.Context, to ondemand.Peer) error {
			if _, down := f.unreachable.Load(to.Address); down {
				return errors.New("no route")
			}
			return nil
		})
		f.Cleanup(func() { _ = r.Shutdown(context.Background()) })
		replicas = append(replicas, r)
	}
	time.Sleep(time.Second)
	return replicas
}

func (f *fleet) joinOne(c config) *replica { return f.join(1, c)[0] }

// keys returns k/0 to k/n-1.
func keys(n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprint("k/", i))
	}
	return all
}

// visit resolves the keys k/0 to k/n-1, which starts those that are free, and leaves them idle. It returns how many
// failed.
func (r *replica) visit(n int) (failed int) {
	for _, key := range keys(n) {
		if route, err := r.resolveWithin(key, time.Minute); err != nil {
			failed++
		} else {
			route.Done()
		}
	}
	return failed
}

// wantBalance waits 30 s, and expects that the replicas share n keys evenly, and move none in the next 10 s. It returns
// how often a key has started since the previous wantBalance: once for each new key, and once for each move.
func (f *fleet) wantBalance(n int, replicas ...*replica) int {
	f.Helper()
	time.Sleep(30 * time.Second)
	starts := f.starts.Swap(0)
	mean := float64(n) / float64(len(replicas))
	for _, r := range replicas {
		require.InDelta(f, mean, r.Metrics().Keys, max(0.99, mean/5)) // within 20 %, or the mean rounded either way
		n -= r.Metrics().Keys
	}
	require.Zero(f, n, "keys without an owner")
	time.Sleep(10 * time.Second)
	require.Zero(f, f.starts.Load(), "moves in a balanced service")
	return int(starts)
}

func TestPlacementStaysBalancedWithFewMoves(t *testing.T) {
	many := 1000
	if testing.Short() {
		many = 200
	}
	for name, c := range map[string]config{
		"requested":  {},
		"listed":     {Keys: keys(many)},
		"few listed": {Keys: keys(20)},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				n := cmp.Or(len(c.Keys), many)
				all := f.join(3, c)
				require.Zero(f, all[0].visit(n-len(c.Keys))) // listed keys need no visit
				require.Equal(f, n, f.wantBalance(n, all...))

				// Replace each replica in turn.
				for i, r := range all {
					owned := r.Metrics().Keys
					f.starts.Store(0)
					require.NoError(f, r.Shutdown(f.Context()))
					require.EqualValues(f, owned, r.Metrics().Moves[ondemand.ReasonDrain])
					if i == 0 {
						require.Equal(f, owned, f.wantBalance(n, all[1:]...), "each drained key starts once")
					}
					all[i] = f.joinOne(c)
				}
				f.wantBalance(n, all...)

				// Scale from three to five. Two fifths of the keys have to move, and the test allows 50% more.
				all = append(all, f.join(2, c)...)
				minMoves := n * 2 / 5
				require.LessOrEqual(f, f.wantBalance(n, all...), minMoves*3/2)

				// Lose a replica.
				all[0].store.Partition()
				time.Sleep(ttl)
				require.Zero(f, all[1].visit(n-len(c.Keys))) // listed keys need no visit
				f.wantBalance(n, all[1:]...)
			})
		})
	}
}

func TestBalancingIsPaced(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.joinOne(config{}).visit(600)
		b := f.joinOne(config{})
		time.Sleep(4 * time.Second)
		require.InDelta(f, 100, b.Metrics().Keys, 99) // some have moved, but far fewer than b's share of 300
	})
}

func TestBalancingWorksWithSlowStoreAndHooks(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.visit(40)
		f.latency = 1500 * time.Millisecond
		b := f.joinOne(config{Start: func(context.Context, *holder.Lease, *int) error {
			time.Sleep(3 * time.Second)
			return nil
		}})
		f.wantBalance(40, a, b)
	})
}

// use starts a caller that keeps using key until a move cuts it off. r must serve key itself, at epoch 1.
func (r *replica) use(key string) *ondemand.Route[int] {
	route := r.wantRoute(key, "epoch 1")
	context.AfterFunc(route.Context, route.Done)
	return route
}

// Replica a has four keys: two are idle, one has a stream, and one has two long requests. A second replica must get the
// idle keys. With four replicas, one more key has to move, which must be the one with the stream.
func TestBalancingMovesStreamsLateAndOverlappingCallersLast(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.visit(2)
		a.use("overlapping")
		request := a.use("overlapping")
		stream := a.use("stream")
		stream.Stream()
		all := append(f.join(1, config{}), a)
		f.wantBalance(4, all...)
		require.NoError(f, stream.Context.Err())
		f.wantBalance(4, append(f.join(2, config{}), all...)...)
		require.Same(f, ondemand.ErrStopping, context.Cause(stream.Context))
		require.NoError(f, request.Context.Err())
	})
}

func TestBalancingPacesStreams(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		for _, key := range keys(100) {
			a.use(key).Stream()
		}
		b := f.joinOne(config{})
		time.Sleep(4 * time.Second)
		require.InDelta(f, 6, b.Metrics().Keys, 5) // about 2 s of balancing, at 5 streams per second
		f.wantBalance(100, a, b)
	})
}

func TestBalancingMovesManyKeysWithEndlessCallers(t *testing.T) {
	testsize.Full(t, "moves 800 keys")
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		for _, key := range keys(1600) { // more have to wait than a peer adopts at a time
			a.use(key)
		}
		b := f.joinOne(config{})
		time.Sleep(optionalMoveTimeout + 25*time.Second)
		f.wantBalance(1600, a, b)
	})
}

func TestReplicaThatCannotServeAttractsNoKeys(t *testing.T) {
	withFleet(t, func(f *fleet) {
		var repaired atomic.Bool
		all := f.join(2, config{})
		broken := f.joinOne(config{Start: func(context.Context, *holder.Lease, *int) error {
			if repaired.Load() {
				return nil
			}
			return errors.New("no disk")
		}})
		// visit returns the number of failures. After three, the replica leaves new keys to its peers.
		require.Equal(f, 3, broken.visit(90))
		for range 60 {
			time.Sleep(2 * time.Second)
			require.Zero(f, broken.visit(90))
		}
		require.Less(f, broken.Metrics().Moves[ondemand.ReasonFailed], uint64(15))

		// Once it is repaired, it gets its share.
		repaired.Store(true)
		time.Sleep(time.Minute)
		f.wantBalance(90, all[0], all[1], broken)

		// Now it is evacuated. It must give its keys away, and take none of 30 new ones.
		broken.SetMode(ondemand.ModeEvacuating)
		f.wantBalance(90, all...)
		require.NotZero(f, broken.Metrics().Moves[ondemand.ReasonEvacuation])
		require.Zero(f, broken.visit(120))
		require.Equal(f, 30, f.wantBalance(120, all...))
	})
}

func TestServicesDoNotShareKeys(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{Service: "a"})
		f.join(1, config{Service: "a/b"})
		a.visit(30)
		f.wantBalance(30, a)
	})
}

func TestListedKeysSurviveIdlenessOutagesAndNewLists(t *testing.T) {
	withFleet(t, func(f *fleet) {
		all := f.join(2, config{Keys: keys(10), IdleTimeout: time.Second})
		for _, r := range all {
			r.store.Hang()
			time.AfterFunc(2*ttl, r.store.Heal)
		}
		time.Sleep(2 * ttl)
		f.wantBalance(10, all...)
		next := f.join(2, config{Keys: keys(12)[4:]}) // a deployment drops four keys, and adds two
		require.NoError(f, errors.Join(all[0].Shutdown(f.Context()), all[1].Shutdown(f.Context())))
		f.wantBalance(8, next...)
	})
}

// Work runs three times:
//
//  1. At epoch 1, it returns early, so the key stops, and starts again.
//  2. At epoch 2, it runs until a partition fences the lease.
//  3. It runs again when that same lease resumes.
func TestWorkRestartsAfterFenceOrEarlyReturn(t *testing.T) {
	withService(t, func(s service) {
		runs := make(chan context.Context, 10)
		a := s.start(config{Keys: []string{"k"}, Work: func(ctx context.Context, l *holder.Lease, _ *int) error {
			runs <- ctx
			if l.Epoch() > 1 {
				<-ctx.Done()
			}
			return nil
		}})
		<-runs
		began := time.Now()
		second := <-runs
		require.GreaterOrEqual(s, time.Since(began), time.Second)
		a.store.Partition()
		<-second.Done()
		a.store.Heal()
		<-runs
		a.wantHooks("+k1 -k1 +k2") // Start and Stop at epoch 1, and only one Start at epoch 2
	})
}

func failingHook(context.Context, *holder.Lease, *int) error { return errors.New("no disk") }

func TestReplicaWhoseWorkFailsAttractsNoKeys(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{Keys: keys(30)})
		broken := f.joinOne(config{Keys: keys(30), Work: failingHook})
		time.Sleep(time.Minute)
		before := broken.Metrics().Moves[ondemand.ReasonFailed]
		time.Sleep(time.Minute)
		require.Less(f, broken.Metrics().Moves[ondemand.ReasonFailed]-before, uint64(10))
		require.GreaterOrEqual(f, a.Metrics().Keys, 29) // the broken replica may be trying one key
	})
}

func TestBrokenReplicasDoNotAssignKeysToEachOther(t *testing.T) {
	withFleet(t, func(f *fleet) {
		broken := f.join(2, config{Start: failingHook})
		broken[0].visit(9)
		f.join(1, config{})
		time.Sleep(5 * time.Second)
		require.Zero(f, broken[0].visit(20))
	})
}

// Three of b's four keys keep failing. It must still take the fourth, k/3, soon after a has given it up.
func TestListedKeysThatCannotStartDoNotDelayOthers(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{Keys: keys(4)[3:]})
		b := f.joinOne(config{Keys: keys(4), Start: func(_ context.Context, l *holder.Lease, _ *int) error {
			if l.Key() != "k/3" {
				return errors.New("corrupt")
			}
			return nil
		}})
		time.Sleep(2 * time.Second)
		require.NoError(f, a.Shutdown(f.Context()))
		time.Sleep(2 * time.Second)
		require.Equal(f, 1, b.Metrics().Keys)
	})
}

func TestBalancingSkipsAReplicaWithOtherKeys(t *testing.T) {
	withFleet(t, func(f *fleet) {
		all := f.join(1, config{Keys: keys(60)})
		f.join(1, config{Keys: []string{"other"}})
		f.wantBalance(60, append(all, f.join(1, config{Keys: keys(60)})...)...)
	})
}

func TestDrainSkipsAReplicaThatDrainsToo(t *testing.T) {
	withFleet(t, func(f *fleet) {
		all := f.join(3, config{})
		all[0].visit(30)
		f.wantBalance(30, all...)
		for _, r := range all[1:] {
			go func() { assert.NoError(f, r.Drain(f.Context())) }()
		}
		require.Equal(f, 20, f.wantBalance(30, all[0])) // each of their 20 keys has moved only once
	})
}

// A replica publishes its key count in its membership lease. The response takes a second, and is then lost. During that
// second, the replica drains, and offers its key to the peer. The offer must arrive nevertheless.
func TestMembershipLosesNoMessageAfterAnUnknownOutcome(t *testing.T) {
	withFleet(t, func(f *fleet) {
		all := f.join(2, config{})
		time.Sleep(time.Second / 10) // between two ticks, so that the next acquire publishes the new count
		all[0].visit(1)
		all[0].store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true, DelayAfter: time.Second})
		time.Sleep(time.Second / 2)
		require.NoError(f, all[0].Drain(f.Context()))
		f.wantBalance(1, all[1])
	})
}

// To publish its new key count, a replica releases its membership lease and acquires it again. Here the release fails,
// so the old lease blocks the acquire. The replica must not retry in a tight loop.
func TestMembershipBacksOffWhileItsLostLeaseLasts(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.store.FailAll(leasetest.Release, leasetest.Fault{Err: &lease.LostError{}})
		a.visit(1)
		time.Sleep(ttl)
		require.Less(f, a.store.Calls(leasetest.Acquire), 50)
	})
}

// For three minutes, both keys get a request of 1.5 s every 100 ms, so neither is ever unused. One must still move.
func TestBalancingMovesKeysWhoseCallersOverlap(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.visit(2)
		b := f.joinOne(config{})
		for range 1800 {
			for _, key := range keys(2) {
				if route, ok := a.Local(key); ok {
					time.AfterFunc(1500*time.Millisecond, route.Done)
				}
			}
			time.Sleep(100 * time.Millisecond)
		}
		require.Equal(f, 1, b.Metrics().Keys)
	})
}

func TestPlacementOutlastsASilentReplica(t *testing.T) {
	withFleet(t, func(f *fleet) {
		all := f.join(2, config{})
		all[1].store.Partition()
		began := time.Now()
		require.Zero(f, all[0].visit(30))
		require.Less(f, time.Since(began), 3*time.Second) // it has waited for the silent peer only once
	})
}

func TestListedKeysNeedNoWatch(t *testing.T) {
	withService(t, func(s service) {
		// The struct hides all methods beyond lease.Store, so the replica cannot watch and has to poll.
		unwatchable := leasetest.NewFaulty(struct{ lease.Store }{s.memory})
		r, err := ondemand.New(unwatchable, config{
			Keys:   keys(3),
			Holder: holder.Config{Logger: slog.New(slog.DiscardHandler), Clock: lease.NewSystemClock()},
		})
		require.NoError(s, err)
		time.Sleep(time.Second)
		assert.Equal(s, 3, r.Metrics().Keys)
		require.NoError(s, r.Shutdown(s.Context()))
	})
}

func TestListedKeyThatCannotStartIsRetriedWithBackoff(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(1, config{Keys: keys(1), Start: failingHook})
		time.Sleep(time.Minute)
		require.InDelta(f, 9, f.starts.Load(), 2) // the delays are 1, 2, 4 and 8 s, and then a TTL each
	})
}

func TestDrainRespectsMaxKeysOfThePeer(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.visit(9)
		b := f.joinOne(config{MaxKeys: 2})
		require.NoError(f, a.Drain(f.Context()))
		f.wantBalance(2, b)
	})
}

func TestDrainDoesNotSpendItsDeadlineOnASilentPeer(t *testing.T) {
	withFleet(t, func(f *fleet) {
		all := f.join(2, config{})
		all[0].visit(1)
		all[1].store.Partition()
		ctx, cancel := context.WithTimeout(f.Context(), time.Second)
		defer cancel()
		require.NoError(f, all[0].Drain(ctx))
	})
}

// Replica a offers a key to b, but is partitioned when b accepts ("claims") it. A later drain must still move that key.
func TestDrainMovesAKeyWhoseClaimWasLost(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.visit(2)
		f.latency = 300 * time.Millisecond
		b := f.joinOne(config{})
		// b's next Acquire is its reaction to the offer.
		for calls := b.store.Calls(leasetest.Acquire); b.store.Calls(leasetest.Acquire) == calls; {
			time.Sleep(50 * time.Millisecond)
		}
		a.store.Partition()
		time.Sleep(time.Second)
		a.store.Heal()
		time.Sleep(2 * ttl)
		require.NoError(f, a.Drain(f.Context()))
		f.wantBalance(2, b)
	})
}

// The starts of 80 requested keys hang. They must not count toward the limit of 64 concurrent lookups of listed
// keys.
func TestListedKeysDoNotWaitForRequestedOnes(t *testing.T) {
	withService(t, func(s service) {
		hangUnlessListed := func(ctx context.Context, l *holder.Lease, _ *int) error {
			if l.Key() != "listed" {
				<-ctx.Done()
			}
			return ctx.Err()
		}
		a := s.start(config{Address: "a", Keys: []string{"listed"}, Start: hangUnlessListed})
		for _, key := range keys(80) {
			_, _ = a.resolveWithin(key, time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		require.Equal(s, 1, a.Metrics().Keys)
	})
}

// Replica a shuts down, and offers k/0 to the replica "late". The acquire of late is so slow that a third replica,
// "winner", gets the key first, and late stays in the key's wait queue.
//
// winner then gets three more keys, with streams. Balancing prefers idle keys, so it offers k/0 to late, which must
// accept the key although it is still waiting for it.
func TestBalancingMovesAKeyToAReplicaThatLostTheRaceForIt(t *testing.T) {
	withFleet(t, func(f *fleet) {
		all := f.join(2, config{})
		a, late := all[0], all[1]
		a.visit(1)
		late.store.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: 4 * time.Second})
		require.NoError(f, a.Shutdown(f.Context()))
		late.store.FailAll(leasetest.Acquire, leasetest.Fault{})
		winner := f.joinOne(config{})
		winner.wantRoute("k/0", "epoch 2").Done()
		for _, key := range keys(4)[1:] {
			winner.use(key).Stream()
		}
		f.wantBalance(4, winner, late)
	})
}

// As in the previous test, winner gets k/0, and late stays in the key's wait queue. winner then tries to give the key
// away, and late accepts. While that move waits for winner's caller, late drains. It must notify winner, or winner
// would cut off the caller for a move that has no destination.
func TestMoveEndsWithASuccessorThatLostTheRaceForTheKey(t *testing.T) {
	withFleet(t, func(f *fleet) {
		all := f.join(2, config{})
		a, late := all[0], all[1]
		a.visit(1)
		late.store.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: 4 * time.Second})
		require.NoError(f, a.Shutdown(f.Context()))
		late.store.FailAll(leasetest.Acquire, leasetest.Fault{})
		winner := f.joinOne(config{})
		route := winner.wantRoute("k/0", "epoch 2") // the caller, which never finishes
		time.Sleep(4 * time.Second)                 // until late's delayed requests have arrived
		require.Equal(f, 1, winner.Metrics().Peers)

		winner.SetMode(ondemand.ModeEvacuating)
		time.Sleep(time.Second)
		winner.SetMode(ondemand.ModeCordoned) // or it would release the key without a successor
		require.NoError(f, late.Drain(f.Context()))
		time.Sleep(30 * time.Second)
		require.NoError(f, context.Cause(route.Context))
	})
}

func TestBalancingIncludesAReplicaThatRespondsSlowly(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		a.SetProbe(func(ctx context.Context, _ ondemand.Peer) error {
			time.Sleep(4 * time.Second)
			return ctx.Err()
		})
		a.visit(10)
		f.wantBalance(10, a, f.joinOne(config{}))
	})
}

// A replica that has more keys than its peer asks that peer to start new keys. If it can tell that the peer is dead, it
// must not wait 2 s for a response.
func TestAssignmentDoesNotWaitForADeadReplica(t *testing.T) {
	for name, reveal := range map[string]func(*fleet, *replica){
		"probe fails": func(f *fleet, dead *replica) { f.unreachable.Store(dead.Address(), true) },
		// A membership lease without a report is not a member.
		"membership is ended": func(f *fleet, dead *replica) {
			page, err := f.memory.List(f.Context(), lease.ListRequest{Prefix: ondemand.MemberPrefix})
			require.NoError(f, err)
			isDead := func(r lease.Result) bool { return r.Record.Owner == dead.Holder().Owner() }
			r := page.Results[slices.IndexFunc(page.Results, isDead)].Record
			_, err = f.memory.Release(f.Context(), lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch})
			require.NoError(f, err)
			_, err = f.memory.Acquire(f.Context(), lease.AcquireRequest{Key: r.Key, Owner: r.Owner, TTL: time.Second})
			require.NoError(f, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				all := f.join(2, config{})
				began := time.Now()
				all[1].store.Partition()
				reveal(f, all[1])
				require.Zero(f, all[0].visit(20))
				require.Less(f, time.Since(began), 300*time.Millisecond)
			})
		})
	}
}

// Balancing begins to move a key to b, and waits for its caller. b drains before the move's deadline, which must
// cancel the move. Over 30 s, both keys admit every new caller, and none is cut.
func TestMoveKeepsServingAndEndsWithItsSuccessor(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{})
		routes := []*ondemand.Route[int]{a.use("k/0"), a.use("k/1")}
		b := f.joinOne(config{})
		time.AfterFunc(10*time.Second, func() { assert.NoError(f, b.Drain(f.Context())) })
		for i := range 600 {
			route, local := a.Local(fmt.Sprint("k/", i%2))
			require.True(f, local)
			route.Done()
			time.Sleep(50 * time.Millisecond)
		}
		require.NoError(f, cmp.Or(routes[0].Context.Err(), routes[1].Context.Err()))
	})
}

func TestEvacuationMovesManyBusyKeysWithinSeconds(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{NoBalance: true})
		for _, key := range keys(1000) {
			a.use(key)
		}
		b := f.joinOne(config{})
		f.unreachable.Store(b.Address(), true) // a may be the one at fault
		a.SetMode(ondemand.ModeEvacuating)
		time.Sleep(4 * time.Second)
		require.Equal(f, 1000, b.Metrics().Keys)
	})
}

func TestEvacuationReleasesKeysForAFullPeer(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a, full := f.joinOne(config{}), f.joinOne(config{MaxKeys: 1})
		a.wantRoute("k", "epoch 1").Done()
		full.wantRoute("idle", "epoch 1").Done()
		a.SetMode(ondemand.ModeEvacuating)
		time.Sleep(time.Second)
		full.wantRoute("k", "epoch 2").Done()
	})
}
