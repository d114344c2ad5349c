package statestore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
)

// Several workers open, publish and garbage-collect concurrently under one lease, and keep using a
// State after it has failed. The owner changes once, while requests are still in flight.
func TestRandomInterleavingsUnderOneLease(t *testing.T) {
	var acked, rejected, unknown int
	for seed := range seedCount() {
		withHarness(t, func(t *testing.T, w *harness) {
			r := &interleaving{
				t:     t,
				store: &reorderingStore{inner: w.memory, rng: rand.New(rand.NewPCG(uint64(seed), 0))},
			}
			// Each pass is one owner: w.acquire returns a lease with the next epoch.
			for range 2 {
				l := w.acquire("r")
				var workers sync.WaitGroup
				for worker := range 2 + seed%2 {
					workers.Go(func() {
						for run := range 4 {
							r.run(l, fmt.Sprintf("e%d.w%d.r%d", l.Epoch(), worker, run))
						}
					})
				}
				workers.Wait()
				w.release(l)
			}
			r.store.late.Wait()
			_, checkpoint, err := statestore.Open(t.Context(), w.memory, w.acquire("last"))
			require.NoError(t, err)
			r.check(string(checkpoint))
			acked += len(r.acked)
			rejected += len(r.rejected)
			unknown += r.unknown
		})
		if t.Failed() {
			t.Fatalf("failed with seed %d", seed)
		}
	}
	if acked == 0 || rejected == 0 || unknown == 0 {
		t.Errorf("an outcome never occurred: %d acknowledged, %d rejected, %d unknown", acked, rejected, unknown)
	}
}

// interleaving records the outcomes for one seed. Each checkpoint appends a unique change to the previous one, such as
// "e1.w0.r2.5 " for epoch 1, worker 0, run 2 and step 5. So the ancestors of a checkpoint are its prefixes.
type interleaving struct {
	t     *testing.T
	store *reorderingStore

	mu                        sync.Mutex
	acked, rejected, restored []string
	unknown                   int
}

// run opens the state and uses it for a while.
func (r *interleaving) run(l *holder.Lease, name string) {
	r.store.delay()
	state, checkpoint := r.open(l)
	if state == nil {
		return
	}
	var collections sync.WaitGroup
	defer collections.Wait()
	for step := range r.store.intN(12) {
		r.store.delay()
		next := fmt.Sprintf("%s%s.%d ", checkpoint, name, step)
		if r.record(next, state.Publish(r.t.Context(), []byte(next))) {
			checkpoint = next
		}
		if r.store.intN(2) == 0 {
			collections.Go(func() { _ = state.GarbageCollect(r.t.Context()) })
		}
	}
}

// open returns a nil State if Open fails.
func (r *interleaving) open(l *holder.Lease) (*statestore.State, string) {
	state, checkpoint, err := statestore.Open(r.t.Context(), r.store, l)
	if errors.As(err, new(*statestore.CorruptError)) || errors.As(err, new(*statestore.SupersededError)) {
		r.t.Errorf("Open = %v, want neither CorruptError nor SupersededError", err)
	}
	if err != nil {
		return nil, ""
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.restored = append(r.restored, string(checkpoint))
	r.wantAncestors(string(checkpoint), "acknowledged", r.acked)
	return state, string(checkpoint)
}

// record stores the result of Publish, and reports whether the checkpoint may be restored.
func (r *interleaving) record(checkpoint string, err error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	failed, ok := errors.AsType[*statestore.PublishError](err)
	switch {
	case err == nil:
		r.acked = append(r.acked, checkpoint)
	case ok && failed.Outcome == statestore.NotPublished:
		r.rejected = append(r.rejected, checkpoint)
		return false
	default:
		r.unknown++
	}
	return true
}

// check verifies final, the checkpoint that the last owner has restored. It must descend from every checkpoint that was
// acknowledged or restored before, and from none that was reported as not published.
func (r *interleaving) check(final string) {
	r.wantAncestors(final, "acknowledged", r.acked)
	r.wantAncestors(final, "restored", r.restored)
	for _, checkpoint := range r.rejected {
		if strings.HasPrefix(final, checkpoint) {
			r.t.Errorf("%q was reported as not published, and restored", checkpoint)
		}
	}
}

func (r *interleaving) wantAncestors(checkpoint, kind string, ancestors []string) {
	for _, ancestor := range ancestors {
		if !strings.HasPrefix(checkpoint, ancestor) {
			r.t.Errorf("Open returned %q, which lacks the %s checkpoint %q", checkpoint, kind, ancestor)
			return
		}
	}
}

// reorderingStore is as weak as the contract of ObjectStore allows: it retries internally, applies
// requests after they have failed, and neither lists nor deletes atomically.
type reorderingStore struct {
	inner statestore.ObjectStore
	late  sync.WaitGroup

	mu  sync.Mutex
	rng *rand.Rand
}

func (s *reorderingStore) intN(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rng.IntN(n)
}

// delay is usually short, and sometimes long enough for another worker to complete many calls.
func (s *reorderingStore) delay() {
	limit := time.Millisecond
	if s.intN(12) == 0 {
		limit = 200 * time.Millisecond
	}
	advance(time.Duration(s.intN(int(limit))))
}

// mutate applies a put or delete, with one of four faults in a third of the calls.
func (s *reorderingStore) mutate(apply func() error) error {
	s.delay()
	defer s.delay()
	switch s.intN(12) {
	case 0: // never applied
		return statestore.ErrUnavailable
	case 1: // applied, but the response is lost
		_ = apply()
		return statestore.ErrOutcomeUnknown
	case 2: // applied after the call has failed
		after := time.Duration(s.intN(int(300 * time.Millisecond)))
		s.late.Go(func() {
			advance(after)
			_ = apply()
		})
		return statestore.ErrOutcomeUnknown
	case 3: // applied twice, as by an internal retry
		_ = apply()
		s.delay()
	}
	return apply()
}

func (s *reorderingStore) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	object = slices.Clone(object)
	return s.mutate(func() error { return s.inner.PutIfAbsent(ctx, name, object) })
}

func (s *reorderingStore) DeletePrefix(ctx context.Context, prefix string) error {
	return s.mutate(func() error {
		names, err := s.inner.List(ctx, prefix)
		for _, name := range names {
			s.delay()
			err = errors.Join(err, s.inner.DeletePrefix(ctx, name))
		}
		return err
	})
}

func (s *reorderingStore) Get(ctx context.Context, name string) ([]byte, error) {
	s.delay()
	if s.intN(8) == 0 {
		return nil, statestore.ErrUnavailable
	}
	return s.inner.Get(ctx, name)
}

// List omits every object that is put or deleted during the call.
func (s *reorderingStore) List(ctx context.Context, prefix string) ([]string, error) {
	s.delay()
	before, err1 := s.inner.List(ctx, prefix)
	s.delay()
	after, err2 := s.inner.List(ctx, prefix)
	deleted := func(name string) bool { return !slices.Contains(after, name) }
	return slices.DeleteFunc(before, deleted), errors.Join(err1, err2)
}
