package ondemand_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests use the fleet of placer_test.go, on a fake clock. Their replicas are of the service "s".

func (f *fleet) joinGuest() (*ondemand.Guest, *leasetest.Faulty) {
	store := leasetest.NewFaulty(f.memory)
	g := ondemand.Join(store, "s", "command")
	f.Cleanup(g.Leave)
	return g, store
}

// take does what "leasenode database exec" does for the key k/0.
func (f *fleet) take(ctx context.Context, g *ondemand.Guest, from *replica) (*holder.Lease, error) {
	h, err := holder.New(f.memory, holder.Config{Logger: slog.New(slog.DiscardHandler), Clock: lease.NewSystemClock()})
	require.NoError(f, err)
	f.Cleanup(h.Close)
	ctx, cancel := context.WithCancel(ctx)
	granted := make(chan *holder.Lease)
	go func() {
		l, _ := h.Await(ctx, "k/0")
		cancel()
		granted <- l
	}()
	err = g.Request(ctx, "k/0", from.Holder().Owner())
	cancel()
	if l := <-granted; l != nil {
		return l, nil
	}
	return nil, err
}

// The request outlasts AnswerTimeout, so the guest must tell the owner's patience from silence.
func TestGuestGetsAKeyAfterItsRequests(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOwner(1, config{Service: "s"})
		route := a.use("k/0")
		g, _ := f.joinGuest()
		began := time.Now()
		time.AfterFunc(14*time.Second, route.Done)
		_, err := f.take(f.Context(), g, a)
		require.NoError(f, err)
		require.WithinRange(f, time.Now(), began.Add(14*time.Second), began.Add(14*time.Second+tick))
		require.EqualValues(f, 1, a.Metrics().Moves[ondemand.ReasonRequested])
		require.Empty(f, a.Membership().Peers, "a guest is no replica")
	})
}

// The owner declines for longer than AnswerTimeout. A command would evict it if the guest took that for silence.
func TestGuestWaitsThroughASlowStart(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{Service: "s", Keys: keys(1), Start: sleepingHook(25*time.Second, nil)})
		g, _ := f.joinGuest()
		_, err := f.take(f.Context(), g, a)
		require.NoError(f, err)
		require.EqualValues(f, 1, a.Metrics().Moves[ondemand.ReasonRequested])
	})
}

func TestGuestDoesNotWaitForAnOptionalMove(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{Service: "s", Keys: keys(1), Address: "a"})
		a.use("k/0")
		b := f.joinOne(config{Service: "s", Keys: keys(1), Address: "b", Priority: 1})
		time.Sleep(20 * time.Second)
		g, _ := f.joinGuest()
		go func() { _ = g.Request(f.Context(), "k/0", a.Holder().Owner()) }()
		f.within(ondemand.DefaultDrainTimeout+tick, b.owns(1))
	})
}

func TestGuestThatGivesUpOrDiesLeavesTheKeyServing(t *testing.T) {
	for name, end := range map[string]func(context.CancelFunc, *leasetest.Faulty){
		"interrupted": func(cancel context.CancelFunc, _ *leasetest.Faulty) { cancel() },
		"killed":      func(cancel context.CancelFunc, store *leasetest.Faulty) { store.Partition(); cancel() },
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				a := f.joinOwner(1, config{Service: "s", DrainTimeout: time.Minute})
				route := a.use("k/0")
				g, store := f.joinGuest()
				ctx, cancel := context.WithCancel(f.Context())
				time.AfterFunc(2*time.Second, func() { end(cancel, store) })
				_, err := f.take(ctx, g, a)
				require.ErrorIs(f, err, context.Canceled)
				time.Sleep(2 * time.Minute)
				require.NoError(f, route.Check())
			})
		})
	}
}

func TestGuestReportsWhyItGetsNoKey(t *testing.T) {
	denied := errors.New("denied")
	for name, c := range map[string]struct {
		service string
		fault   func(owner *replica, guest *leasetest.Faulty)
		want    error
	}{
		"silent owner":    {"s", func(a *replica, _ *leasetest.Faulty) { a.store.Partition() }, ondemand.ErrNoAnswer},
		"another service": {"other", func(*replica, *leasetest.Faulty) {}, ondemand.ErrNoReplica},
		"outage":          {"s", func(_ *replica, g *leasetest.Faulty) { g.Partition() }, lease.ErrUnavailable},
		"no permission": {"s", func(_ *replica, g *leasetest.Faulty) {
			g.FailAll(leasetest.Acquire, leasetest.Fault{Err: denied})
		}, denied},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				a := f.joinOwner(1, config{Service: c.service})
				time.Sleep(tick) // a replica that is cut off while it publishes its key count is no member
				g, store := f.joinGuest()
				c.fault(a, store)
				require.ErrorIs(f, g.Request(f.Context(), "k/0", a.Holder().Owner()), c.want)
			})
		})
	}
}

func TestGuestHandsAKeyBackByPriority(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.latency = 50 * time.Millisecond
		best := f.joinOne(config{Service: "s", Keys: keys(1), Priority: 1})
		f.latency = 0
		worst := f.joinOne(config{Service: "s", Keys: keys(1)})
		g, _ := f.joinGuest()
		l, err := f.take(f.Context(), g, best)
		require.NoError(f, err)
		time.Sleep(time.Second)
		g.HandBack("k/0")
		require.NoError(f, l.Release(f.Context()))
		f.within(tick, best.owns(1))
		require.Zero(f, worst.Metrics().Keys)
	})
}

func sleepingHook(d time.Duration, err error) ondemand.Hook[int] {
	return func(context.Context, *holder.Lease, *int) error {
		time.Sleep(d)
		return err
	}
}

func TestMoveReturnsWhenTheTargetServes(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOwner(1, config{Service: "s"})
		b := f.joinSuccessor(12*time.Second, config{Service: "s", Start: sleepingHook(25*time.Second, nil)})
		g, _ := f.joinGuest()
		moved, err := g.Move(f.Context(), "k/0", b.Address())
		require.NoError(f, err)
		require.Equal(f, []any{a.Address(), b.Address(), uint64(2)}, []any{moved.From.Address, moved.To.Address, moved.Epoch})
		require.Equal(f, 1, b.Metrics().Keys)
		require.EqualValues(f, 1, b.finished.Load(), "the target has prepared the key")

		again, err := g.Move(f.Context(), "k/0", b.Holder().Owner())
		require.NoError(f, err)
		require.Equal(f, ondemand.Moved{From: moved.To, To: moved.To, Epoch: 2}, again)
		time.Sleep(time.Minute)
		b.wantRoute("k/0", "epoch 2")
	})
}

func TestGuestMovesAKeyRepeatedly(t *testing.T) {
	withFleet(t, func(f *fleet) {
		c := config{Service: "s", Start: sleepingHook(time.Second, nil)}
		a, b := f.joinOwner(1, c), f.joinOne(c)
		g, _ := f.joinGuest()
		for _, to := range []*replica{b, a, b} {
			_, err := g.Move(f.Context(), "k/0", to.Address())
			require.NoError(f, err)
			require.Equal(f, 1, to.Metrics().Keys)
		}
	})
}

func TestBalancingLeavesMovedKeys(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOwner(4, config{Service: "s"})
		b := f.joinOne(config{Service: "s"})
		for _, key := range keys(4) {
			g, _ := f.joinGuest()
			_, err := g.Move(f.Context(), key, b.Address())
			require.NoError(f, err)
		}
		time.Sleep(time.Minute)
		require.Zero(f, a.Metrics().Keys)
		b.SetMode(ondemand.ModeOffloading)
		f.within(ttl, a.owns(2))
	})
}

// Some keys are on the target from the beginning.
func TestBalancingLeavesKeysThatWereMovedInPlace(t *testing.T) {
	withFleet(t, func(f *fleet) {
		a := f.joinOne(config{Service: "s"})
		require.Zero(f, a.visit(16))
		b := f.joinOne(config{Service: "s"})
		time.Sleep(time.Minute)
		require.Positive(f, b.Metrics().Keys)
		for _, key := range keys(16) {
			g, _ := f.joinGuest()
			_, err := g.Move(f.Context(), key, b.Address())
			require.NoError(f, err)
		}
		time.Sleep(time.Minute)
		require.Zero(f, a.Metrics().Keys)
	})
}

// The owner has a request for 2 s, and then takes 3 s to stop. All replicas want the key when it is free.
func TestInterruptedMoveEndsAtItsTargetOrItsOrigin(t *testing.T) {
	for _, after := range []time.Duration{time.Millisecond, time.Second, 2 * time.Second, 2500 * time.Millisecond, 4900 * time.Millisecond} {
		withFleet(t, func(f *fleet) {
			c := config{Service: "s", Address: "any", Keys: keys(1), Stop: sleepingHook(3*time.Second, nil)}
			owner := f.joinOne(c)
			f.within(ttl, owner.owns(1))
			other, _, _, target := f.joinOne(c), f.joinOne(c), f.joinOne(c), f.joinOne(c)
			time.AfterFunc(2*time.Second, owner.use("k/0").Done)
			g, _ := f.joinGuest()
			ctx, cancel := context.WithTimeout(f.Context(), after)
			defer cancel()
			_, err := g.Move(ctx, "k/0", target.Address())
			require.Error(f, err)
			g.Leave()

			time.Sleep(10 * time.Second)
			if after >= 2*time.Second {
				require.Equal(f, 1, target.Metrics().Keys+owner.Metrics().Keys, after)
				require.Equal(f, owner.Metrics().Moves[ondemand.ReasonRequested] > 0, target.Metrics().Keys == 1, after)
				return
			}
			require.Equal(f, 1, owner.Metrics().Keys, after)
			g, _ = f.joinGuest()
			moved, err := g.Move(f.Context(), "k/0", other.Address())
			require.NoError(f, err)
			require.EqualValues(f, 2, moved.Epoch, "the first target has stopped waiting")
		})
	}
}

func TestMoveReportsItsFailure(t *testing.T) {
	for name, c := range map[string]struct {
		target config
		fault  func(owner, target *replica)
		want   string
	}{
		"start fails":    {config{Start: sleepingHook(time.Second, errors.New("broken"))}, func(_, _ *replica) {}, "given the key up"},
		"target is dead": {config{}, func(_, b *replica) { b.store.Partition() }, "has not accepted"},
		"target drains": {config{}, func(a, b *replica) {
			a.use("k/0")
			time.AfterFunc(2*time.Second, func() { _ = b.Drain(context.Background()) })
		}, "stopped waiting"},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				a := f.joinOwner(1, config{Service: "s"})
				c.target.Service = "s"
				b := f.joinOne(c.target)
				c.fault(a, b)
				g, _ := f.joinGuest()
				_, err := g.Move(f.Context(), "k/0", b.Address())
				require.ErrorContains(f, err, c.want)
			})
		})
	}
}

func TestMoveRefusesWhatCannotLast(t *testing.T) {
	withFleet(t, func(f *fleet) {
		join := func(address string, priority int) *replica {
			return f.joinOne(config{Service: "s", Keys: keys(1), Address: address, Priority: priority})
		}
		leader := join("http://a:80", 5)
		join("http://low:80", 4)
		join("http://cordoned:80", 5).SetMode(ondemand.ModeCordoned)
		equal := join("http://equal:80", 5)
		g, _ := f.joinGuest()
		for _, c := range []struct{ key, to, reason string }{
			{"k/0", "low:80", "would take the key back"},
			{"k/0", "cordoned:80", "takes no keys"},
			{"k/0", "qual:80", "no replica has the address"},
			{"k/typo", "equal:80", "has no owner"},
		} {
			_, err := g.Move(f.Context(), c.key, c.to)
			require.ErrorAs(f, err, new(*ondemand.RefusedMoveError))
			require.ErrorContains(f, err, c.reason)
		}
		leader.wantRoute("k/0", "epoch 1").Done()
		_, err := g.Move(f.Context(), "k/0", "equal:80")
		require.NoError(f, err)
		time.Sleep(time.Minute)
		equal.wantRoute("k/0", "epoch 2")
	})
}

// pageCounter counts the pages that are listed.
type pageCounter struct {
	lease.Store
	pages int
}

func (c *pageCounter) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	c.pages++
	return c.Store.List(ctx, req)
}

// Each guest leaves a record behind, and a nightly job runs one for each tenant.
func TestInspectDoesNotReadTheRecordsOfFormerGuests(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(2, config{Service: "s"})
		for range lease.MaxPageSize {
			ondemand.Join(f.memory, "s", "command").Leave()
		}
		store := &pageCounter{Store: f.memory}
		replicas, err := ondemand.Inspect(f.Context(), store, "s")
		require.NoError(f, err)
		require.Len(f, replicas, 2)
		require.Equal(f, 1, store.pages)
	})
}

func TestMoveToTheLeaderIsRefusedWhileAFailbackWaits(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.joinOne(config{Service: "s", Keys: keys(1), Address: "a"}).use("k/0")
		f.joinOne(config{Service: "s", Keys: keys(1), Address: "b", Priority: 1})
		time.Sleep(20 * time.Second)
		g, store := f.joinGuest()
		_, err := g.Move(f.Context(), "k/0", "a")
		require.ErrorContains(f, err, "would take the key back")
		require.Zero(f, store.Calls(leasetest.Acquire), "a refusal leaves no record")
	})
}

func TestInspectShowsTheLeaderAndTheFailback(t *testing.T) {
	withFleet(t, func(f *fleet) {
		inspect := func() []ondemand.ReplicaInfo {
			replicas, err := ondemand.Inspect(f.Context(), f.memory, "s")
			require.NoError(f, err)
			for i := range replicas {
				replicas[i].Peer = ondemand.Peer{Address: replicas[i].Address}
				replicas[i].FailbackIn = replicas[i].FailbackIn.Round(time.Second)
			}
			return replicas
		}
		a := f.joinOne(config{Service: "s", Keys: keys(1), Address: "a"})
		f.joinOne(config{Service: "s/nested", Address: "x"})
		f.joinGuest()
		f.joinOne(config{Service: "s", Keys: keys(1), Address: "b", Priority: 3})
		time.Sleep(2 * time.Second)
		require.Equal(f, []ondemand.ReplicaInfo{
			{Address: "a", Accepting: true, Leads: "k/0"},
			{Address: "b", Accepting: true, Priority: 3, FailbackDue: true, FailbackIn: 7 * time.Second},
		}, inspect())

		time.Sleep(10 * time.Second)
		leader := ondemand.ReplicaInfo{Address: "b", Accepting: true, Priority: 3, Leads: "k/0"}
		require.Equal(f, leader, inspect()[1])
		a.store.Partition()
		time.Sleep(ttl + 3*time.Second)
		require.Equal(f, []ondemand.ReplicaInfo{leader}, inspect())
	})
}
