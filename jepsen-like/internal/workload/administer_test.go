package workload_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// adminStore is a store whose key is held on every other read, and whose epoch is the number of reads. It
// counts admin requests by a text with their mode, their caller, and whether the last read showed the key as
// held.
type adminStore struct {
	failingStore
	mu       sync.Mutex
	reads    uint64
	requests map[string]int
}

func (s *adminStore) Get(context.Context, lease.GetRequest) (lease.Result, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reads++
	result := lease.Result{Record: lease.Record{Key: "k", Owner: "o", Epoch: s.reads}}
	if s.reads%2 == 0 {
		result.Remaining = time.Second
	}
	return result, nil
}

func (s *adminStore) Evict(_ context.Context, req lease.EvictRequest) (lease.Result, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests[fmt.Sprintf("evict %d by %s, held %t", req.Mode, req.By, req.Epoch == s.reads && s.reads%2 == 0)]++
	return lease.Result{Record: lease.Record{Key: req.Key, Owner: "o", Epoch: req.Epoch, Evicted: true}, Changed: true}, nil
}

func (s *adminStore) Retire(_ context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests[fmt.Sprintf("retire %d by %s, held %t", req.Mode, req.By, s.reads%2 == 0)]++
	return []lease.Outcome{{Err: &lease.InUseError{Key: req.Keys[0], Problem: "it has a floor"}}}, nil
}

func TestAdministerEvictsHeldAndRetiresFreeKeys(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store, recorder := &adminStore{requests: map[string]int{}}, history.NewRecorder(nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		workload.Administer(ctx, workload.AdministerOptions{
			Seed: 1, Keys: []string{"k"}, Endpoints: []workload.Endpoint{{Node: "n1", Store: store}}, Now: sinceNow(), Sink: recorder,
		})
		for _, want := range []string{
			fmt.Sprintf("evict %d by admin, held true", lease.EvictAtEnd), fmt.Sprintf("evict %d by admin, held true", lease.EvictNow),
			fmt.Sprintf("retire %d by admin, held false", lease.RetireFree), fmt.Sprintf("retire %d by admin, held false", lease.RetireWithFloor),
		} {
			if store.requests[want] == 0 {
				t.Errorf("no request was sent for %s", want)
			}
		}
		if len(store.requests) != 4 {
			t.Errorf("requests = %v, want 4 kinds", store.requests)
		}
		outcomes := map[history.Outcome]int{}
		for _, op := range recorder.Run().Ops {
			if !op.Kind.IsAdmin() {
				t.Errorf("recorded %+v, want only admin operations", op)
			}
			outcomes[op.Outcome]++
		}
		if len(outcomes) != 2 || outcomes[history.OK] == 0 || outcomes[history.InUse] == 0 {
			t.Errorf("outcomes = %v, want OK and InUse", outcomes)
		}
	})
}

// Clients send admin operations if the store supports them, and reads otherwise.
func TestClientsSendAdminOperations(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		kinds := map[history.Kind]int{}
		for _, op := range runClients(t, &adminStore{failingStore: failingStore{lease.ErrUnavailable}, requests: map[string]int{}}, 1) {
			kinds[op.Kind]++
		}
		for _, kind := range history.Kinds() {
			if kinds[kind] == 0 {
				t.Errorf("no request was sent for %s", kind)
			}
		}
	})
	bubble.Test(t, func(t *testing.T) {
		for _, op := range runClients(t, failingStore{lease.ErrUnavailable}, 1) {
			if op.Kind.IsAdmin() {
				t.Fatalf("recorded %+v, want no admin operations", op)
			}
		}
	})
}
