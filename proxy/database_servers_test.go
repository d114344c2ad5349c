//go:build unix

package proxy_test

import (
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// isolatedBucket is a store at an address, on a network from which no other address responds.
type isolatedBucket struct {
	*faultyStore
	address string
}

func (b isolatedBucket) Server() objects.Server { return objects.Server{URL: "http://" + b.address} }

func (b isolatedBucket) Through(objects.Server) objects.Store {
	unreachable := &faultyStore{memoryStore: b.memoryStore}
	unreachable.inject("", reject)
	return unreachable
}

func (b isolatedBucket) Lists(ctx context.Context, name string) (bool, error) {
	_, err := b.Get(ctx, name, objects.Range{Length: 1})
	if errors.Is(err, objects.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// launchAt starts a replica for which an address leads to store, which is a directory without one. It does not wait.
func (s *notesService) launchAt(address string, store *faultyStore) *notesReplica {
	return s.launchIn(s.memory, address, store)
}

func (s *notesService) launchIn(cluster lease.Store, address string, store *faultyStore) *notesReplica {
	r := &notesReplica{service: s, objects: store}
	s.application = &notesApp{service: s, replica: r}
	s.databaseStore = isolatedBucket{store, address}
	if address == "" {
		s.databaseStore = store
	}
	r.replica = s.service.launch(1, leasetest.NewFaulty(cluster))
	s.replicas = append(s.replicas, r)
	return r
}

func (s *notesService) startAt(address string) *notesReplica {
	r := s.launchAt(address, &faultyStore{memoryStore: s.objects})
	s.await(r.name+" is ready", r.ready)
	return r
}

func (m *memoryStore) clone() *memoryStore {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &memoryStore{objects: maps.Clone(m.objects)}
}

func (r *notesReplica) requireWrongStore() {
	ctx, cancel := context.WithTimeout(r.s.Context(), time.Minute)
	defer cancel()
	require.True(r.s, wakeup.Await(ctx, r.exited), "the replica on the copy runs")
	require.ErrorIs(r.s, r.err, tenantdb.ErrWrongStore)
}

func TestReplicaOnACopyOfTheBucketExitsAndOneOnAnAliasServes(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		first := s.startAt("old")
		first.write("a")
		copied := s.objects.clone()
		first.write("b")

		onCopy := s.launchAt("new", &faultyStore{memoryStore: copied})
		onCopy.requireWrongStore()
		require.ErrorContains(s, onCopy.err, "leasenode database adopt")

		onAlias := s.startAt("alias")
		require.NoError(s, first.stop())
		onAlias.write("c")
		require.NotContains(s, first.log.String()+onAlias.log.String(), "store")
	})
}

func TestReplicaWaitsUntilItsAddressCanBeProven(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		require.NoError(s, s.startAt("old").stop())
		r := s.launchAt("alias", &faultyStore{memoryStore: s.objects})
		s.await("it names the step", func() bool { return strings.Contains(r.log.String(), "leasenode database adopt") })
		require.False(s, r.ready())
		s.startAt("old")
		s.await("it is ready", r.ready)
		r.write("a")
	})
}

func TestCopyOnAnotherServerIsRejectedWhateverTheStoreDenies(t *testing.T) {
	for _, denied := range []string{"put servers/", "put tenants/server-"} {
		simulateNotes(t, func(s *notesService) {
			store := &faultyStore{memoryStore: s.objects}
			store.inject(denied, func(context.Context, storeCall) error { return objects.Permanent(errors.New("denied")) })
			first := s.launchAt("old", store)
			s.await("it is ready", first.ready)
			first.write("a")
			copied := s.objects.clone()
			first.write("b")
			require.NoError(s, first.stop())

			onCopy := s.launchAt("new", &faultyStore{memoryStore: copied})
			time.Sleep(time.Minute)
			require.False(s, onCopy.ready())
		})
	}
}

// The replica that has started first is gone by then, and one of the others has taken its place as the witness.
func TestReplicaOnACopyAtTheSameLocationExits(t *testing.T) {
	for kind, address := range map[string]string{"bucket": "s3", "directory": ""} {
		t.Run(kind, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				first, second := s.startAt(address), s.startAt(address)
				first.write("a")
				copied := s.objects.clone()
				first.write("b")
				require.NoError(s, first.stop())

				onCopy := s.launchAt(address, &faultyStore{memoryStore: copied})
				onCopy.requireWrongStore()
				require.ErrorContains(s, onCopy.err, "a running replica does not see")
				second.write("c")
				s.startAt(address).write("d")
			})
		})
	}
}

func TestReplicasThatStartTogetherServeOnlyOneStore(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		first := s.startAt("")
		first.write("a")
		require.NoError(s, first.stop())
		stores := []*memoryStore{s.objects, s.objects.clone()}
		var replicas []*notesReplica
		for i := range 6 {
			replicas = append(replicas, s.launchAt("", &faultyStore{memoryStore: stores[i%2]}))
		}
		time.Sleep(time.Minute)
		var ready [2]int
		for i, r := range replicas {
			if r.ready() {
				ready[i%2]++
			}
		}
		require.ElementsMatch(s, []int{0, 3}, ready)
	})
}

func TestStartWaitsOnlyForAReplicaThatMayStillRun(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		var r *notesReplica
		start := func() { r = s.startAt("") }
		alone := timed(start)
		require.NoError(s, r.stop())
		require.LessOrEqual(s, timed(start), alone, "after a clean stop")
		r.store.Partition()
		require.InDelta(s, s.config.TTL.Seconds(), timed(start).Seconds(), s.config.TTL.Seconds()/3, "until its lease expires")
		r.write("a")
	})
}

// It leaves the first probe unanswered, and takes seconds for the others. That is neither a proof nor a failure.
func TestReplicaJoinsASlowOne(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		var looks atomic.Int64
		s.startAt("").objects.inject("get tenants/check-", func(ctx context.Context, call storeCall) error {
			if looks.Add(1) == 1 {
				return objects.Permanent(reject(ctx, call))
			}
			time.Sleep(12 * time.Second)
			call.apply()
			return nil
		})
		s.launchAt("", &faultyStore{memoryStore: s.objects.clone()}).requireWrongStore()
		s.startAt("").write("a")
	})
}

func TestStalledLookDelaysOnlyItsOwnProbe(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		var looks atomic.Int64
		s.startAt("").objects.inject("get tenants/check-", func(ctx context.Context, call storeCall) error {
			if looks.Add(1) == 1 {
				<-ctx.Done()
				return ctx.Err()
			}
			call.apply()
			return nil
		})
		var second *notesReplica
		require.InDelta(s, 2, timed(func() { second = s.startAt("") }).Seconds(), 1)
		second.write("a")
	})
}

// fullCluster has no room for the keys that end in one of some names.
type fullCluster struct {
	*leasetest.Memory
	names  []string
	raised atomic.Bool
}

func (c *fullCluster) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if slices.Contains(c.names, path.Base(req.Key)) && !c.raised.Load() {
		return lease.Result{}, &lease.ExhaustedError{Resource: "keys", Limit: 7, Key: req.Key}
	}
	return c.Memory.Acquire(ctx, req)
}

func TestQuotaIsNoProofOfTheStore(t *testing.T) {
	for _, names := range [][]string{{"probe"}, {"witness", "probe"}} {
		simulateNotes(t, func(s *notesService) {
			first := s.startAt("")
			first.write("a")
			cluster := &fullCluster{Memory: s.memory, names: names}
			onCopy := s.launchIn(cluster, "", &faultyStore{memoryStore: s.objects.clone()})
			onStore := s.launchIn(cluster, "", &faultyStore{memoryStore: s.objects})
			time.Sleep(time.Minute)
			require.False(s, onCopy.ready())
			require.Contains(s, onCopy.log.String(), "the limit is 7")
			first.write("b")

			cluster.raised.Store(true)
			onCopy.requireWrongStore()
			s.await("the other is ready", onStore.ready)
		})
	}
}

// Three replicas lose the cluster, and one on a copy starts meanwhile. Two of them have only waited for the witness's key.
func TestReplicasThatReturnDoNotServeBesideACopy(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		away := []*notesReplica{s.startAt(""), s.startAt(""), s.startAt("")}
		away[0].write("a")
		for _, r := range away {
			r.store.Partition()
		}
		time.Sleep(time.Minute)
		onCopy := s.launchAt("", &faultyStore{memoryStore: s.objects.clone()})
		s.await("the copy has taken the store's place", onCopy.ready)
		onCopy.objects.inject("get tenants/check-", func(_ context.Context, call storeCall) error {
			time.Sleep(5 * time.Second) // so the others could answer for each other first
			call.apply()
			return nil
		})
		for _, r := range away {
			r.store.Heal()
		}
		for _, r := range away {
			r.requireWrongStore()
		}
		require.NoError(s, onCopy.stop())
	})
}

func TestReplicaThatReturnsIsNotReadyUntilItHasANewProof(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		cluster := &fullCluster{Memory: s.memory, names: []string{"probe"}}
		away := s.launchIn(cluster, "", &faultyStore{memoryStore: s.objects})
		s.await("it is ready", away.ready)
		away.write("a")
		away.store.Partition()
		time.Sleep(time.Minute)
		other := s.startAt("")
		away.store.Heal()
		time.Sleep(time.Minute)
		require.False(s, away.ready())

		cluster.raised.Store(true)
		s.await("it is ready again", away.ready)
		require.NoError(s, other.stop())
		away.write("b")
	})
}

// The first to find the witness's key free must answer the others, who have asked its predecessor.
func TestReplicasDoNotWaitForTheAnswerOfOneThatIsGone(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		gone := s.startAt("")
		gone.write("a")
		gone.store.Partition()
		var next []*notesReplica
		for range 3 {
			next = append(next, s.launchAt("", &faultyStore{memoryStore: s.objects}))
		}
		took := timed(func() {
			for _, r := range next {
				s.await("it is ready", r.ready)
			}
		})
		require.Less(s, took, s.config.TTL+time.Second)
	})
}

// A replica of 6e94b7f6 answers any probe, but has proved nothing itself.
func TestAnswerFromOutsideTheGroupIsNoProof(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		first := s.startAt("")
		first.write("a")
		first.objects.inject("get tenants/check-", func(_ context.Context, call storeCall) error {
			time.Sleep(50 * time.Millisecond)
			call.apply()
			return nil
		})
		ctx, stop := context.WithCancel(s.Context())
		var answering sync.WaitGroup
		defer answering.Wait()
		defer stop()
		answering.Go(func() {
			for update := range s.memory.Watch(ctx, lease.WatchRequest{Key: "tenants/sqlite/probe"}) {
				for _, e := range update.Events {
					answer, err := s.memory.Acquire(ctx, lease.AcquireRequest{
						Key: "tenants/sqlite/answer", Owner: "old", TTL: time.Second,
						Attributes: map[string]string{"probe": e.Record.Attributes["probe"], "seen": "true"},
					})
					if err == nil {
						_, _ = s.memory.Release(ctx, lease.ReleaseRequest{Key: answer.Record.Key, Owner: "old", Epoch: answer.Record.Epoch})
					}
				}
			}
		})
		s.launchAt("", &faultyStore{memoryStore: s.objects.clone()}).requireWrongStore()
		s.startAt("").write("b")
	})
}

func TestReplicasThatReturnServeBesideANewOneOnTheirStore(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		all := []*notesReplica{s.startAt(""), s.startAt(""), s.startAt("")}
		for _, r := range all {
			r.store.Partition()
		}
		time.Sleep(time.Minute)
		all = append(all, s.startAt(""))
		for _, r := range all {
			r.store.Heal()
		}
		time.Sleep(time.Minute)
		for _, r := range all {
			probes := r.objects.inject("put tenants/check-", reject)
			r.write(r.name)
			time.Sleep(10 * time.Second)
			require.Zero(s, probes())
		}
	})
}

func TestFirstReplicaNamesTheQuotaThatItWaitsFor(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		cluster := &fullCluster{Memory: s.memory, names: []string{"witness"}}
		r := s.launchIn(cluster, "", &faultyStore{memoryStore: s.objects})
		s.await("it names the quota", func() bool { return strings.Contains(r.log.String(), "the limit is 7") })
		cluster.raised.Store(true)
		s.await("it is ready", r.ready)
		r.write("a")
	})
}

func TestReplicaOnACopyDoesNotServeDuringAnOutageOfTheStore(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		first := s.startAt("")
		first.write("a")
		copied := s.objects.clone()
		first.write("b")
		heal := first.objects.inject("", reject)
		onCopy := s.launchAt("", &faultyStore{memoryStore: copied})
		time.Sleep(2 * time.Minute)
		require.False(s, onCopy.ready())
		require.Contains(s, onCopy.log.String(), "waiting for proof")
		heal()
		onCopy.requireWrongStore()
		s.await("the first has recovered", first.ready)
		first.write("c")
	})
}

func TestStandbyIsAWitnessWithoutFurtherProbes(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.config.Keys, s.config.Keyless, s.config.Callback = []string{"main"}, nil, "/hook"
		leader, standby := s.startAt(""), s.startAt("")
		leader.write("main")
		probes := standby.objects.inject("put tenants/check-", func(_ context.Context, call storeCall) error {
			call.apply()
			return nil
		})
		time.Sleep(80 * time.Second)
		require.Zero(s, probes())
		require.NoError(s, leader.stop())
		s.launchAt("", &faultyStore{memoryStore: s.objects.clone()}).requireWrongStore()
	})
}
