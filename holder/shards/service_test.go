package shards_test

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/shards"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

const (
	ttl = 10 * time.Second
	// settled is enough time to rebalance in the absence of faults.
	settled = 5 * time.Second
)

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.DiscardHandler)) // clients would warn of every injected fault
	goleak.VerifyTestMain(m)
}

// service is an in-memory store and the replicas that share it, in a bubble.
type service struct {
	t       *testing.T
	memory  *leasetest.Memory
	latency time.Duration // for replicas started later

	mu     sync.Mutex
	owners map[string]string // the replica working on each key
	worked int               // how many times work has started
	faults []string
}

func withService(t *testing.T, test func(t *testing.T, s *service)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		s := &service{t: t, memory: leasetest.NewMemory(lease.NewSystemClock()), owners: map[string]string{}}
		test(t, s)
		for _, fault := range s.faults {
			t.Error(fault)
		}
	})
}

// replica is a running Shards.
type replica struct {
	*shards.Shards
	store   *store
	cancel  context.CancelFunc
	done    chan error
	stopped sync.Once
	err     error
}

// store is one replica's connection to the store, with fault injection.
type store struct {
	*leasetest.Faulty
	memory      *leasetest.Memory
	mu          sync.Mutex
	watchPaused bool
}

// Watch buffers updates while watchPaused is set.
func (s *store) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		var late []lease.WatchUpdate
		for u, err := range s.memory.Watch(ctx, req) {
			s.mu.Lock()
			watchPaused := s.watchPaused
			s.mu.Unlock()
			if err != nil {
				yield(u, err)
				return
			}
			if late = append(late, u); watchPaused {
				continue
			}
			for _, u := range late {
				if !yield(u, nil) {
					return
				}
			}
			late = nil
		}
	}
}

func (s *store) setWatchPaused(watchPaused bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watchPaused = watchPaused
}

// start runs a replica of that name until the test ends or it is stopped.
func (s *service) start(name string, changes ...func(*shards.Config)) *replica {
	s.t.Helper()
	r := &replica{store: &store{Faulty: leasetest.NewFaulty(s.memory), memory: s.memory}, done: make(chan error, 1)}
	config := shards.Config{
		Holder:       holder.Config{Owner: name, TTL: ttl, Clock: lease.NewSystemClock()},
		MemberPrefix: "members/", Keys: tenants(20), Work: s.work,
	}
	for _, change := range changes {
		change(&config)
	}
	var err error
	r.Shards, err = shards.New(r.store, config)
	require.NoError(s.t, err)
	for _, method := range []leasetest.Method{leasetest.Acquire, leasetest.BatchRelease} {
		r.store.FailAll(method, leasetest.Fault{DelayBefore: s.latency})
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	r.cancel = cancel
	go func() { r.done <- r.Run(ctx) }()
	s.t.Cleanup(func() { _ = r.stop() })
	return r
}

// stop cancels Run and returns its error.
func (r *replica) stop() error {
	r.cancel()
	r.stopped.Do(func() { r.err = <-r.done })
	return r.err
}

func tenants(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("tenants/%02d", i)
	}
	return keys
}

// work records the key's owner until ctx ends.
func (s *service) work(ctx context.Context, l *holder.Lease) error {
	if ctx.Err() == nil {
		s.enter(l)
		<-ctx.Done()
		s.leave(l)
	}
	return nil
}

func (s *service) enter(l *holder.Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.worked++
	if other, taken := s.owners[l.Key()]; taken {
		s.faults = append(s.faults, fmt.Sprintf("%s has two owners: %s and %s", l.Key(), other, l.Owner()))
	}
	s.owners[l.Key()] = l.Owner()
}

func (s *service) leave(l *holder.Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.owners, l.Key())
}

func (s *service) owned() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.owners)
}

// loads returns the number of keys per replica, such as "r1:7 r2:7 r3:6".
func (s *service) loads() string {
	loads := map[string]int{}
	for _, owner := range s.owned() {
		loads[owner]++
	}
	var words []string
	for _, owner := range slices.Sorted(maps.Keys(loads)) {
		words = append(words, fmt.Sprintf("%s:%d", owner, loads[owner]))
	}
	return strings.Join(words, " ")
}

func (s *service) wantLoads(loads string) {
	s.t.Helper()
	synctest.Wait()
	if got := s.loads(); got != loads {
		s.t.Errorf("loads: got %q, want %q", got, loads)
	}
}

// moved returns how many keys have changed owner.
func (s *service) moved(before map[string]string) int {
	n := 0
	for key, owner := range s.owned() {
		if before[key] != owner {
			n++
		}
	}
	return n
}

func (s *service) workStarts() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.worked
}
