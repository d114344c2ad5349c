//go:build unix

package proxy_test

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// launchSlow starts a replica that takes d for each call to the store that begins with prefix.
func (s *notesService) launchSlow(prefix string, d time.Duration) *notesReplica {
	store := &faultyStore{memoryStore: s.objects}
	store.inject(prefix, func(ctx context.Context, call storeCall) error {
		if !wakeup.Sleep(ctx, d) {
			return ctx.Err()
		}
		call.apply()
		return nil
	})
	return s.launchAt("", store)
}

func countReady(replicas []*notesReplica) int {
	return len(slices.DeleteFunc(slices.Clone(replicas), func(r *notesReplica) bool { return !r.ready() }))
}

// They take turns with the probe's key, and each turn outlasts the time for which the others queue.
func TestSeveralReplicasJoinASlowOne(t *testing.T) {
	for joiners, look := range map[int]time.Duration{2: 6 * time.Second, 4: 4500 * time.Millisecond} {
		t.Run(fmt.Sprint(joiners), func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				first := s.launchSlow("get tenants/check-", look)
				s.await("it is ready", first.ready)
				first.write("a")
				var next []*notesReplica
				for range joiners {
					next = append(next, s.launchSlow("get tenants/check-", look))
					time.Sleep(1700 * time.Millisecond)
				}
				s.await("all are ready", func() bool { return countReady(next) == joiners })
			})
		})
	}
}

// Its look for an earlier probe is stuck in the file system, where it cannot be canceled.
func TestStuckLookDoesNotKeepAReplicaServingBesideACopy(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		away := s.startAt("")
		away.write("a")
		stuck, unstick := context.WithCancel(s.Context())
		defer unstick()
		heal := away.objects.inject("get tenants/check-", func(ctx context.Context, call storeCall) error {
			<-stuck.Done()
			return reject(ctx, call)
		})
		joined := s.launchAt("", &faultyStore{memoryStore: s.objects})
		time.Sleep(5 * time.Second)
		heal()
		s.await("the other is ready", joined.ready)
		require.NoError(s, joined.stop())

		away.store.Partition()
		time.Sleep(time.Minute)
		copied := s.objects.clone()
		onCopy := s.launchAt("", &faultyStore{memoryStore: copied})
		s.await("the copy has taken the store's place", onCopy.ready)
		away.store.Heal()
		time.Sleep(5 * time.Minute)
		for i := range 8 {
			away.fetchLine(s.Context(), noteRequest{key: fmt.Sprint("k", i), style: plain, note: "x"})
		}
		require.Zero(s, countTenants(s.objects, "k"), "the copy has %d other new tenants", countTenants(copied, "k"))
		unstick()
		away.requireWrongStore()
		require.NoError(s, onCopy.stop())
	})
}

func countTenants(store *memoryStore, prefix string) int {
	dirs := map[string]bool{}
	for name := range store.clone().objects {
		if strings.HasPrefix(name, "tenants/t-"+prefix) {
			dirs[path.Dir(name)] = true
		}
	}
	return len(dirs)
}

// A new replica is the first to reach the cluster after a short outage, and then loses its store, which may be a copy.
func TestReplicasThatReturnWaitForANewOneWithoutItsStore(t *testing.T) {
	for name, repair := range map[string]func(r *notesReplica, heal func() int){
		"its store returns": func(_ *notesReplica, heal func() int) { heal() },
		"it is stopped":     func(r *notesReplica, _ func() int) { require.NoError(r.s, r.stop()) },
	} {
		t.Run(name, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				all := []*notesReplica{s.startAt(""), s.startAt(""), s.startAt("")}
				all[0].write("a")
				for _, r := range all {
					r.store.Partition()
				}
				time.Sleep(4 * time.Second)
				next := s.startAt("")
				heal := next.objects.inject("", reject)
				for _, r := range all {
					r.store.Heal()
				}
				time.Sleep(time.Minute)
				attempts := 0
				startsTenant := func() bool {
					attempts++
					return all[0].do(s.Context(), noteRequest{key: "b", style: plain, note: fmt.Sprint("x", attempts)}).succeeded
				}
				require.False(s, startsTenant())
				repair(next, heal)
				s.await("a tenant starts", startsTenant)
			})
		})
	}
}

// The errors come in different rounds of the proof. A copy is still told apart.
func TestErrorOfTheStoreDelaysAStartOnlyByItsRetry(t *testing.T) {
	for _, address := range []string{"", "s3"} {
		simulateNotes(t, func(s *notesService) {
			var looks atomic.Int64
			s.startAt(address).objects.inject("get tenants/check-", func(ctx context.Context, call storeCall) error {
				if slices.Contains([]int64{1, 2, 5, 7}, looks.Add(1)) {
					return reject(ctx, call)
				}
				call.apply()
				return nil
			})
			var second *notesReplica
			require.Less(s, timed(func() { second = s.startAt(address) }), 3*time.Second)
			second.write("a")
			require.NoError(s, second.stop())
			s.launchAt(address, &faultyStore{memoryStore: s.objects.clone()}).requireWrongStore()
			require.Greater(s, looks.Load(), int64(7))
		})
	}
}

// shortLeases is a cluster whose setting max-ttl-ms is limit.
type shortLeases struct {
	*leasetest.Memory
	limit time.Duration
}

func (c shortLeases) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if req.TTL > c.limit {
		return lease.Result{}, &lease.InvalidError{Field: "ttl_ms", Problem: "is too long", Limit: "at most max-ttl-ms"}
	}
	return c.Memory.Acquire(ctx, req)
}

func TestReplicasStartIfTheClusterAllowsOnlyTheirOwnTTL(t *testing.T) {
	for _, address := range []string{"", "s3"} {
		simulateNotes(t, func(s *notesService) {
			require.Less(s, s.config.TTL, holder.DefaultTTL)
			for _, note := range []string{"a", "b"} { // the first binds the store, and the second joins it
				r := s.launchIn(shortLeases{s.memory, s.config.TTL}, address, &faultyStore{memoryStore: s.objects})
				s.await("it is ready", r.ready)
				r.write(note)
			}
		})
	}
}

// It must not wait as if the running replica had lost the store.
func TestReplicaExitsIfTheClusterDoesNotAllowItsTTL(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		running := s.startAt("")
		running.write("a")
		r := s.launchIn(shortLeases{s.memory, s.config.TTL - time.Second}, "", &faultyStore{memoryStore: s.objects})
		ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
		defer cancel()
		require.True(s, wakeup.Await(ctx, r.exited), "it waits")
		require.ErrorContains(s, r.err, "--ttl")
		require.ErrorContains(s, r.err, "max-ttl-ms")
		running.write("b")
	})
}

func TestCommandOnACopyIsRejectedOnlyIfAReplicaAnswers(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		running := s.startAt("")
		running.write("a")
		copied := s.objects.clone()
		ask := func(data *memoryStore, within time.Duration) (err error) {
			store := tenantdb.NewStore(&faultyStore{memoryStore: data}, s.config.Service)
			require.NoError(s, store.Bind(s.Context(), s.memory, lease.NewSystemClock()))
			require.Less(s, timed(func() { err = store.AskWitness(s.Context()) }), within)
			return err
		}
		require.NoError(s, ask(s.objects, time.Second))
		require.ErrorIs(s, ask(copied, time.Second), tenantdb.ErrWrongStore)

		broken := &faultyStore{memoryStore: s.objects}
		store := tenantdb.NewStore(broken, s.config.Service)
		require.NoError(s, store.Bind(s.Context(), s.memory, lease.NewSystemClock()))
		broken.inject("put ", reject)
		require.Less(s, timed(func() { require.NoError(s, store.AskWitness(s.Context())) }), 7*time.Second)

		heal := running.objects.inject("", reject)
		require.NoError(s, ask(s.objects, 3*time.Second), "the command may be the repair")
		heal()
		s.await("it has recovered", running.ready)
		require.NoError(s, running.stop())
		require.NoError(s, ask(s.objects, time.Millisecond), "no replica runs")
	})
}
