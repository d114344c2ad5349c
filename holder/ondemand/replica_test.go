package ondemand_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests run on a fake clock. Their replicas share a store, but are not peers, so keys never move for balance.
// placer_test.go tests that. Two helpers state most expectations:
//
//	a.wantRoute("k", "epoch 1")  a serves k itself, at epoch 1; k stays in use until Done is called
//	a.wantRoute("k", "b")        a finds k at the address b
//	a.wantHooks("+k1 -k1")       since the last check, a has started (+) and stopped (-) k at epoch 1

const ttl = 10 * time.Second

type config = ondemand.Config[int]

// service is a store and the replicas that share it, on the fake clock.
type service struct {
	*testing.T
	memory *leasetest.Memory
}

func withService(t *testing.T, test func(service)) {
	synctest.Test(t, func(t *testing.T) { test(service{t, leasetest.NewMemory(lease.NewSystemClock())}) })
}

type replica struct {
	*ondemand.Replica[int]
	t     *testing.T
	store *leasetest.Faulty // its own connection to the store, which a test can break
	hooks chan string       // the calls of Start and Stop, for wantHooks
}

func (s service) start(c config) *replica {
	r := &replica{t: s.T, store: leasetest.NewFaulty(s.memory), hooks: make(chan string, 100)}
	record := func(sign string, hook ondemand.Hook[int]) ondemand.Hook[int] {
		return func(ctx context.Context, l *holder.Lease, state *int) error {
			event := fmt.Sprint(sign, l.Key(), l.Epoch())
			if ctx.Err() != nil {
				event += "(fenced)"
			}
			r.hooks <- event
			if hook == nil {
				return nil
			}
			return hook(ctx, l, state)
		}
	}
	c.Start = record("+", c.Start)
	c.Stop = record("-", c.Stop)
	c.Holder.TTL = ttl
	c.Holder.Logger = slog.New(slog.DiscardHandler)
	if c.Holder.Clock == nil {
		c.Holder.Clock = lease.NewSystemClock()
	}
	c.Service = c.Address // each replica is alone; see placer_test.go
	var err error
	r.Replica, err = ondemand.New(r.store, c)
	require.NoError(s, err)
	s.Cleanup(func() { _ = r.Shutdown(context.Background()) })
	return r
}

func (r *replica) resolveWithin(key string, timeout time.Duration) (*ondemand.Route[int], error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
	defer cancel()
	route, err := r.Resolve(ctx, key)
	if err == nil {
		r.t.Cleanup(route.Done)
	}
	return route, err
}

// wantRoute resolves key, and expects an address or "epoch N".
func (r *replica) wantRoute(key, want string) *ondemand.Route[int] {
	r.t.Helper()
	route, err := r.resolveWithin(key, time.Minute)
	require.NoError(r.t, err)
	got := route.Address
	if route.Lease != nil {
		got = fmt.Sprint("epoch ", route.Lease.Epoch())
	}
	require.Equal(r.t, want, got)
	return route
}

// wantCode expects that resolving key fails with a code. CodeUnavailable means that it was still waiting after
// 200 ms.
func (r *replica) wantCode(key string, want lease.Code) {
	r.t.Helper()
	_, err := r.resolveWithin(key, 200*time.Millisecond)
	require.Equal(r.t, want, lease.CodeOf(err))
}

// wantHooks expects the hooks since the last call: "+k1" started k at epoch 1, and "-k1" stopped it.
func (r *replica) wantHooks(want string) {
	r.t.Helper()
	synctest.Wait()
	var got []string
	for len(r.hooks) > 0 {
		got = append(got, <-r.hooks)
	}
	require.Equal(r.t, want, strings.Join(got, " "))
}

// requests counts the replica's reads from the store, and the keys that it has acquired.
func (r *replica) requests() int {
	return r.store.Calls(leasetest.Get) + int(r.Holder().Stats().Acquired)
}

// The acquire takes a second, so the first caller gives up. Fifty more must get the key from that same acquire.
func TestCallersShareAnAcquireThatOutlivesTheFirst(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a"})
		a.store.FailAll(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Second})
		a.wantCode("k", lease.CodeUnavailable)
		var callers sync.WaitGroup
		for range 50 {
			callers.Go(func() {
				route, err := a.resolveWithin("k", time.Minute)
				if assert.NoError(s, err) && assert.NotNil(s, route.Lease) {
					assert.EqualValues(s, 1, route.Lease.Epoch())
				}
			})
		}
		callers.Wait()
		a.wantRoute("k", "epoch 1")
		a.wantHooks("+k1")
		require.Equal(s, 2, a.requests()) // one read and one acquire
	})
}

// b caches that a owns x and y. After MaxAddressAge, b must confirm that a's address is still in use, but one read does
// so for all keys at that address.
func TestRemoteOwnerIsCachedWhileItsAddressIsConfirmed(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a"})
		b := s.start(config{Address: "b"})
		for _, key := range []string{"x", "y"} {
			a.wantRoute(key, "epoch 1").Done()
			b.wantRoute(key, "a")
		}
		time.Sleep(ondemand.MaxAddressAge)
		b.wantRoute("x", "a")
		b.wantRoute("y", "a")
		require.Equal(s, 3, b.requests()) // x, y, and x again, which has confirmed the address for y too

		// After a has drained, b's entries are stale until they are invalidated or too old.
		require.NoError(s, a.Drain(s.Context()))
		b.Invalidate(b.wantRoute("x", "a"))
		b.wantRoute("x", "epoch 2")
		time.Sleep(ondemand.MaxAddressAge)
		b.wantRoute("y", "epoch 2")
	})
}

func TestResumedLeaseKeepsItsStateAndRunsNoHook(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a"})
		before := a.wantRoute("k", "epoch 1")
		a.store.Partition()
		<-before.Context.Done()
		require.Equal(s, lease.CodeFenced, lease.CodeOf(context.Cause(before.Context)))
		a.wantCode("k", lease.CodeUnavailable)
		a.store.Heal()
		after := a.wantRoute("k", "epoch 1")
		require.Same(s, before.State, after.State)
		require.NoError(s, after.Context.Err())
		require.NoError(s, after.Check())
		require.Equal(s, lease.CodeFenced, lease.CodeOf(before.Check()), "a caller that was cut stays cut")
		after.Done()
		require.Error(s, after.Check())
		a.wantHooks("+k1")
	})
}

func TestStopWhenFencedDoesNotResume(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a", StopWhenFenced: true})
		route := a.wantRoute("k", "epoch 1")
		route.Done()
		a.store.Partition()
		<-route.Context.Done()
		a.wantHooks("+k1 -k1(fenced)")
		a.store.Heal()
		a.wantRoute("k", "epoch 2")
	})
}

// One key is serving, one starting and one stopping. Their hooks return as soon as they see the end of the lifetime.
func TestLifetimeAbandonsKeysInEveryState(t *testing.T) {
	withService(t, func(s service) {
		lifetime, end := context.WithCancelCause(s.Context())
		blockOn := func(key string) ondemand.Hook[int] {
			return func(_ context.Context, l *holder.Lease, _ *int) error {
				if l.Key() == key {
					<-lifetime.Done()
				}
				return lifetime.Err()
			}
		}
		a := s.start(config{
			Address: "a", Lifetime: lifetime, IdleTimeout: time.Second, Start: blockOn("starting"), Stop: blockOn("stopping"),
		})
		b := s.start(config{Address: "b"})
		route := a.wantRoute("serving", "epoch 1")
		a.wantRoute("stopping", "epoch 1").Done()
		a.wantCode("starting", lease.CodeUnavailable)
		time.Sleep(time.Second)
		a.wantHooks("+serving1 +stopping1 +starting1 -stopping1")

		hung := errors.New("hung")
		end(hung)
		require.Same(s, hung, route.Check())
		route.Done()
		a.wantCode("free", lease.CodeUnavailable)
		a.wantHooks("-serving1")
		keys := []string{"serving", "starting", "stopping"}
		for _, key := range keys {
			b.Invalidate(b.wantRoute(key, "a"))
		}
		_, err := a.Holder().Acquire(s.Context(), "of the user")
		require.NoError(s, err)
		require.NoError(s, a.Shutdown(s.Context()))
		remaining := func(key string) time.Duration {
			result, err := s.memory.Get(s.Context(), lease.GetRequest{Key: key})
			require.NoError(s, err)
			return result.Remaining
		}
		require.Positive(s, remaining("of the user"), "its work may still be running")
		for _, key := range keys {
			require.Zero(s, remaining(key), key)
			b.wantRoute(key, "epoch 2")
		}
	})
}

func TestPartitionedReplicaReclaimsOnlyKeysThatNobodyHasTaken(t *testing.T) {
	for taken, hooks := range map[bool]string{false: "-k1(fenced) +k2", true: "-k1(fenced)"} {
		withService(t, func(s service) {
			a := s.start(config{Address: "a", SpareKeys: 1})
			b := s.start(config{Address: "b", IdleTimeout: time.Second})
			route := a.wantRoute("k", "epoch 1")
			route.Approve()
			route.Done()
			a.store.Partition()
			time.Sleep(2 * ttl)
			if taken {
				b.wantRoute("k", "epoch 2").Done()
			}
			time.Sleep(10 * time.Minute)
			a.wantHooks("+k1")
			a.store.Heal()
			time.Sleep(2 * ttl)
			a.wantHooks(hooks)
		})
	}
}

func TestStatusReachesPeersWithinItsLimit(t *testing.T) {
	withFleet(t, func(s *fleet) {
		a, b := s.joinOne(config{}), s.joinOne(config{})
		longest := strings.Repeat(`"`, 1024)
		require.NoError(s, a.SetStatus(longest))
		require.Equal(s, lease.CodeInvalid, lease.CodeOf(a.SetStatus(longest+"x")))
		time.Sleep(time.Second)
		want := ondemand.Peer{Name: a.Membership().Name, Owner: a.Holder().Owner(), Address: "r1", Status: longest}
		require.Equal(s, []ondemand.Peer{want}, b.Membership().Peers)
	})
}

func TestMembershipOutlastsWhatEndsItsAttachment(t *testing.T) {
	for name, disturb := range map[string]func(service, *replica, lease.Record){
		"publication": func(s service, a *replica, _ lease.Record) { require.NoError(s, a.SetStatus("new")) },
		"release by an operator": func(s service, _ *replica, member lease.Record) {
			_, err := s.memory.Release(s.Context(), lease.ReleaseRequest{Key: member.Key, Owner: member.Owner, Epoch: member.Epoch})
			require.NoError(s, err)
		},
		"outage": func(_ service, a *replica, _ lease.Record) {
			a.store.Partition()
			time.Sleep(2 * ttl)
			a.store.Heal()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, func(s service) {
				a := s.start(config{Address: "a"})
				requireAttached := func() lease.Record {
					time.Sleep(3 * ttl)
					result, err := s.memory.Get(s.Context(), lease.GetRequest{Key: "replicas/a/" + a.Membership().Name})
					require.NoError(s, err)
					require.Positive(s, result.Remaining)
					require.NotZero(s, result.Record.Session)
					require.NoError(s, a.Membership().Err)
					return result.Record
				}
				before := requireAttached()
				disturb(s, a, before)
				require.Equal(s, before.Epoch+1, requireAttached().Epoch)
			})
		})
	}
}

func TestMembershipNeedsNoSession(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a"})
		a.store.FailAll(leasetest.OpenSession, leasetest.Fault{Err: &lease.ExhaustedError{Resource: "sessions"}})
		time.Sleep(3 * ttl)
		result, err := s.memory.Get(s.Context(), lease.GetRequest{Key: "replicas/a/" + a.Membership().Name})
		require.NoError(s, err)
		require.Positive(s, result.Remaining)
		require.EqualValues(s, 1, result.Record.Epoch)
		require.NoError(s, a.Membership().Err)
	})
}

// The holder's clock jumps past the lease without firing any timer, as when a paused process resumes.
func TestLocalReadsTheClockAfterAPause(t *testing.T) {
	withService(t, func(s service) {
		clock := leasetest.NewManualClock(time.Now())
		a := s.start(config{Address: "a", Holder: holder.Config{Clock: clock}})
		a.wantRoute("k", "epoch 1")
		synctest.Wait()
		clock.Advance(ttl)
		_, local := a.Local("k")
		require.False(s, local)
	})
}

// a loses k while a caller is stuck in it. Even when k is free again, a must not start it before that caller is
// done, and the old epoch has stopped.
func TestLostKeyStopsBeforeItStartsAgain(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a"})
		b := s.start(config{Address: "b"})
		stuck := a.wantRoute("k", "epoch 1")
		a.store.Partition()
		time.Sleep(2 * ttl)
		b.wantRoute("k", "epoch 2").Done()
		a.store.Heal()
		a.wantRoute("k", "b")
		require.NoError(s, b.Shutdown(s.Context()))
		time.Sleep(ttl)
		a.wantCode("k", lease.CodeUnavailable)
		a.wantHooks("+k1")
		stuck.Done()
		a.wantRoute("k", "epoch 3")
		a.wantHooks("-k1(fenced) +k3")
	})
}

func TestRestartedReplicaWaitsForItsPredecessor(t *testing.T) {
	withService(t, func(s service) {
		same := config{Address: "a", Holder: holder.Config{Owner: "a"}}
		crashed := s.start(same)
		began := time.Now()
		crashed.wantRoute("k", "epoch 1")
		crashed.store.Partition()
		s.start(same).wantRoute("k", "epoch 2")
		require.True(s, time.Since(began) >= ttl)
	})
}

func TestFailedStartReleasesTheKey(t *testing.T) {
	for want, hook := range map[string]ondemand.Hook[int]{
		"no disk":    func(context.Context, *holder.Lease, *int) error { return errors.New("no disk") },
		"panic: bug": func(context.Context, *holder.Lease, *int) error { panic("bug") },
		"context deadline exceeded": func(ctx context.Context, _ *holder.Lease, _ *int) error {
			<-ctx.Done()
			return ctx.Err()
		},
	} {
		withService(t, func(s service) {
			a := s.start(config{Address: "a", Start: hook, MaxKeys: 1})
			for _, key := range []string{"x", "x", "y"} { // the second x gets the cached error; y needs x's place
				_, err := a.resolveWithin(key, time.Minute)
				require.Equal(s, fmt.Sprintf("resolve %q: start: %s", key, want), fmt.Sprint(err))
			}
			a.wantHooks("+x1 +y1")
			s.start(config{Address: "b"}).wantRoute("x", "epoch 2")
		})
	}
}

// k becomes idle after a second, and its Stop takes three TTLs. After two, b must still find k at a. The last call
// waits for the panic and the release, and starts k again.
func TestKeyIsHeldUntilASlowStopHasPanicked(t *testing.T) {
	withService(t, func(s service) {
		panicLate := func(context.Context, *holder.Lease, *int) error {
			time.Sleep(3 * ttl)
			panic("bug")
		}
		a := s.start(config{Address: "a", IdleTimeout: time.Second, Stop: panicLate})
		a.wantRoute("k", "epoch 1").Done()
		time.Sleep(2 * ttl)
		s.start(config{Address: "b"}).wantRoute("k", "a")
		a.wantRoute("k", "epoch 2")
	})
}

// One user of a key ignores its context for longer than every time limit, while the key has a reason to stop. Until
// that user returns, no later hook may run, and no peer may get the key.
func TestKeyIsHeldWhileItsUserOutlastsEveryTimeLimit(t *testing.T) {
	reasons := map[string]func(*replica){
		"idle":     func(*replica) {},
		"drain":    func(a *replica) { _ = a.Drain(a.t.Context()) },
		"shutdown": func(a *replica) { _ = a.Shutdown(a.t.Context()) },
	}
	for reason, stop := range reasons {
		for user, hooks := range map[string]string{"start": "+k1", "work": "+k1", "caller": "+k1", "stop": "+k1 -k1"} {
			t.Run(reason+"/"+user, func(t *testing.T) {
				withService(t, func(s service) {
					stuck, unstick := context.WithCancel(s.Context())
					defer unstick()
					hook := func(name string) ondemand.Hook[int] {
						if name != user {
							return nil
						}
						return func(context.Context, *holder.Lease, *int) error {
							<-stuck.Done()
							return nil
						}
					}
					a := s.start(config{
						Address: "a", IdleTimeout: time.Second, Start: hook("start"), Work: hook("work"), Stop: hook("stop"),
					})
					switch user {
					case "start":
						a.wantCode("k", lease.CodeUnavailable)
					case "caller":
						context.AfterFunc(stuck, a.wantRoute("k", "epoch 1").Done)
					default:
						a.wantRoute("k", "epoch 1").Done()
					}
					synctest.Wait() // until Work runs
					go stop(a)
					time.Sleep(10 * time.Minute)
					a.wantHooks(hooks)
					b := s.start(config{Address: "b"})
					b.Invalidate(b.wantRoute("k", "a"))

					unstick()
					time.Sleep(2 * ttl) // beyond the idle timeout
					b.wantRoute("k", "epoch 2")
				})
			})
		}
	}
}

// The lease resumes after a fence, which the first run of Work ignores for longer than every time limit.
func TestWorkNeverOverlapsItsPreviousRun(t *testing.T) {
	withService(t, func(s service) {
		stuck, unstick := context.WithCancel(s.Context())
		defer unstick()
		runs := make(chan context.Context, 10)
		a := s.start(config{Keys: []string{"k"}, Work: func(ctx context.Context, _ *holder.Lease, _ *int) error {
			runs <- ctx
			<-stuck.Done()
			<-ctx.Done()
			return nil
		}})
		first := <-runs
		a.store.Partition()
		<-first.Done()
		a.store.Heal()
		time.Sleep(10 * time.Minute)
		require.Empty(s, runs)
		a.wantHooks("+k1")
		unstick()
		synctest.Wait()
		require.Len(s, runs, 1)
	})
}

func TestIdleTimeoutCountsFromTheLastCaller(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a", IdleTimeout: time.Minute})
		route := a.wantRoute("k", "epoch 1")
		time.Sleep(90 * time.Second)
		route.Done()
		time.Sleep(59 * time.Second)
		a.wantHooks("+k1")
		time.Sleep(time.Second)
		a.wantHooks("-k1")
		s.start(config{Address: "b"}).wantRoute("k", "epoch 2")
	})
}

// While x and y are in use, a has no room for w, though it can still route to b. Then y becomes idle before x, so z
// displaces y.
func TestMaxKeysDisplacesTheLongestIdleKey(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a", MaxKeys: 2})
		s.start(config{Address: "b"}).wantRoute("remote", "epoch 1")
		x := a.wantRoute("x", "epoch 1")
		y := a.wantRoute("y", "epoch 1")
		a.wantCode("w", lease.CodeExhausted)
		a.wantRoute("remote", "b")
		y.Done()
		x.Done()
		a.wantRoute("z", "epoch 1")
		a.wantHooks("+x1 +y1 -y1 +z1")
	})
}

func TestMaxKeysDisplacesOneKeyDespiteASlowStop(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a", MaxKeys: 2, Stop: func(context.Context, *holder.Lease, *int) error {
			time.Sleep(2 * ttl)
			return nil
		}})
		a.wantRoute("x", "epoch 1").Done()
		a.wantRoute("y", "epoch 1").Done()
		a.wantRoute("z", "epoch 1")
		a.wantHooks("+x1 +y1 -x1 +z1")
	})
}

// A drained replica without peers still starts a key for a caller, but stops it as soon as that caller is done.
func TestDrainedReplicaHoldsKeysOnlyForWaitingCallers(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a"})
		require.NoError(s, a.Drain(s.Context()))
		route := a.wantRoute("k", "epoch 1")
		a.wantHooks("+k1")
		route.Done()
		a.wantHooks("-k1")
	})
}

func TestShutdownWaitsForCallers(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a"})
		b := s.start(config{Address: "b"})
		busy := a.wantRoute("x", "epoch 1")
		a.wantRoute("y", "epoch 1").Done()
		result := make(chan error, 1)
		go func() { result <- a.Shutdown(s.Context()) }()
		a.wantHooks("+x1 +y1 -y1")
		require.NoError(s, busy.Context.Err())
		_, err := a.resolveWithin("x", time.Second)
		require.ErrorIs(s, err, ondemand.ErrClosed)
		time.Sleep(2 * ttl) // beyond the drain timeout: the caller is canceled, but a keeps x until it is done
		require.Same(s, ondemand.ErrStopping, context.Cause(busy.Context))
		require.Same(s, ondemand.ErrStopping, busy.Check())
		b.Invalidate(b.wantRoute("x", "a"))
		busy.Done()
		require.NoError(s, <-result)
		a.wantHooks("-x1")
		b.wantRoute("x", "epoch 2")
	})
}

func TestShutdownTimeoutFencesWithoutReleasing(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a"})
		busy := a.wantRoute("k", "epoch 1")
		ctx, cancel := context.WithTimeout(s.Context(), time.Second)
		defer cancel()
		require.ErrorIs(s, a.Shutdown(ctx), context.DeadlineExceeded)
		require.False(s, busy.Lease.Held())
		s.start(config{Address: "b"}).wantRoute("k", "a")
	})
}

func TestShutdownWithAnEndedContextReleases(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a"})
		time.AfterFunc(time.Second, a.wantRoute("k", "epoch 1").Done)
		ctx, cancel := context.WithCancel(s.Context())
		cancel()
		require.NoError(s, a.Shutdown(ctx))
		a.wantHooks("+k1 -k1")
	})
}

func TestShutdownCancelsStart(t *testing.T) {
	withService(t, func(s service) {
		a := s.start(config{Address: "a", Start: func(ctx context.Context, _ *holder.Lease, _ *int) error {
			<-ctx.Done()
			return nil
		}})
		a.wantCode("k", lease.CodeUnavailable)
		began := time.Now()
		require.NoError(s, a.Shutdown(s.Context()))
		require.Zero(s, time.Since(began))
		a.wantHooks("+k1 -k1")
	})
}

func TestFenceCancelsStart(t *testing.T) {
	withService(t, func(s service) {
		cause := make(chan error, 1)
		a := s.start(config{Address: "a", Start: func(ctx context.Context, _ *holder.Lease, _ *int) error {
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return ctx.Err()
		}})
		a.wantCode("k", lease.CodeUnavailable)
		a.store.Partition()
		require.Equal(s, lease.CodeFenced, lease.CodeOf(<-cause))
	})
}

func TestNewReportsEveryProblem(t *testing.T) {
	_, err := ondemand.New(nil, config{
		HookTimeout: -1, IdleTimeout: -1, DrainTimeout: -1, MaxKeys: -1, Service: strings.Repeat("s", 257),
		Holder: holder.Config{Renewal: holder.Manual, Attributes: map[string]string{ondemand.AddressAttribute: "a"}},
	})
	for _, field := range []string{
		"address has",
		"service",
		"hook_timeout",
		"idle_timeout",
		"drain_timeout",
		"max_keys",
		"renewal",
		"attributes",
	} {
		if !strings.Contains(fmt.Sprint(err), field) {
			t.Errorf("%q is missing from: %v", field, err)
		}
	}
}
