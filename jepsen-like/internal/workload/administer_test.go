package workload_test

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// adminRequest is a kind of request that an adminStore has received.
type adminRequest struct {
	mode lease.Mode // of an eviction or a retirement
	by   string
	held bool // whether the last read showed the lease as held
}

// adminStore counts admin requests. Its key is held on every other read, and its epoch is the number of reads.
// Evictions succeed, and retirements fail.
type adminStore struct {
	failingStore
	mu       sync.Mutex
	reads    uint64
	requests map[adminRequest]int
}

func (s *adminStore) held() bool { return s.reads%2 == 0 }

func (s *adminStore) Get(context.Context, lease.GetRequest) (lease.Result, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reads++
	result := lease.Result{Record: lease.Record{Key: "k", Owner: "o", Epoch: s.reads}}
	if s.held() {
		result.Remaining = time.Second
	}
	return result, nil
}

func (s *adminStore) Evict(_ context.Context, req lease.EvictRequest) (lease.Result, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests[adminRequest{mode: req.Mode, by: req.By, held: req.Epoch == s.reads && s.held()}]++
	return lease.Result{Record: lease.Record{Key: req.Key, Owner: "o", Epoch: req.Epoch, Evicted: true}, Changed: true}, nil
}

func (s *adminStore) Retire(_ context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests[adminRequest{mode: req.Mode, by: req.By, held: s.held()}]++
	return []lease.Outcome{{Err: &lease.InUseError{Key: req.Keys[0], Problem: "it has a floor"}}}, nil
}

func TestAdministerEvictsHeldAndRetiresFreeKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &adminStore{requests: map[adminRequest]int{}}
		recorder := history.NewRecorder(nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		workload.Administer(ctx, workload.AdministerOptions{
			Seed: 1, Keys: []string{"k"}, Endpoints: []workload.Endpoint{{Node: "n1", Store: store}},
			Now: sinceNow(), Sink: recorder,
		})

		want := []adminRequest{
			{mode: lease.EvictAtEnd, by: "admin", held: true},
			{mode: lease.EvictNow, by: "admin", held: true},
			{mode: lease.RetireFree, by: "admin", held: false},
			{mode: lease.RetireWithFloor, by: "admin", held: false},
		}
		assert.ElementsMatch(t, want, slices.Collect(maps.Keys(store.requests)))

		outcomes := map[history.Outcome]int{}
		for _, op := range recorder.Run().Ops {
			if !op.Kind.IsAdmin() {
				t.Errorf("recorded %+v, want only admin operations", op)
			}
			outcomes[op.Outcome]++
		}
		assert.ElementsMatch(t, []history.Outcome{history.OK, history.InUse}, slices.Collect(maps.Keys(outcomes)))
	})
}

// Clients send admin operations if the store supports them, and reads otherwise.
func TestClientsSendAdminOperations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kinds := map[history.Kind]int{}
		store := &adminStore{failingStore: failingStore{lease.ErrUnavailable}, requests: map[adminRequest]int{}}
		for _, op := range runClients(t, store, 1) {
			kinds[op.Kind]++
		}
		for _, kind := range history.Kinds() {
			if kinds[kind] == 0 {
				t.Errorf("no request was sent for %s", kind)
			}
		}
	})
	synctest.Test(t, func(t *testing.T) {
		for _, op := range runClients(t, failingStore{lease.ErrUnavailable}, 1) {
			if op.Kind.IsAdmin() {
				t.Fatalf("recorded %+v, want no admin operations", op)
			}
		}
	})
}
