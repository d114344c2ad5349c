package statestore_test

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/lease"
)

// An owner opens a key's State, and publishes checkpoints of it to an object store. The next Open restores the newest
// checkpoint. The tests use these helpers from other files:
//
//	w.acquire(owner)    a lease with the next epoch
//	w.open(l, want)     opens the state, and checks that it restores the checkpoint want
//	w.collect(s, left)  collects garbage, and checks which objects are left
//	w.objects           the object store, with fault injection
//	checkpoints         a pattern that limits a fault to the uploads of checkpoints
//
// Objects are listed as epoch/number. Open writes number 0, so "1/0 1/3" is the Open of epoch 1 and its third
// checkpoint. "1.2/0" is the second Open in epoch 1.

// wantOutcome checks a PublishError. cause may be nil.
func wantOutcome(t *testing.T, err error, outcome statestore.Outcome, cause error) {
	t.Helper()
	var failed *statestore.PublishError
	if !assert.ErrorAs(t, err, &failed) {
		return
	}
	assert.Equal(t, outcome, failed.Outcome, err)
	assert.Equal(t, testKey, failed.Key)
	assert.NotZero(t, failed.Epoch)
	if cause != nil {
		assert.ErrorIs(t, err, cause)
	}
}

func TestOpenRestoresNewestCheckpoint(t *testing.T) {
	withHarness(t, func(_ *testing.T, w *harness) {
		want := noCheckpoint
		for _, published := range [][]string{{"a", "b"}, nil, {""}, {"c"}} {
			l := w.acquire("r")
			s := w.open(l, want)
			for _, checkpoint := range published {
				w.publish(s, checkpoint)
				want = checkpoint
			}
			w.release(l)
		}
		w.open(w.acquire("r"), "c")
	})
}

func TestPublishRequiresLease(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r1")
		s := w.open(l, noCheckpoint)
		w.publish(s, "a")
		w.release(l)
		err := s.Publish(t.Context(), []byte("b"))
		wantOutcome(t, err, statestore.NotPublished, nil)
		if fenced, ok := errors.AsType[*lease.FencedError](err); !ok || fenced.Reason != lease.ReasonReleased {
			t.Errorf("Publish = %v, want a FencedError with ReasonReleased", err)
		}
		if got := w.names(); got != "1/0 1/1" {
			t.Errorf("objects = %s, want 1/0 1/1", got)
		}
		if _, _, err := statestore.Open(t.Context(), w.objects, l); lease.CodeOf(err) != lease.CodeFenced {
			t.Errorf("Open = %v, want FENCED", err)
		}
	})
}

// uploadFault is a fault in one upload, and its expected result.
type uploadFault struct {
	fault func(f *statestoretest.Faulty)
	// outcome and cause of the first upload; no outcome if it is published.
	outcome statestore.Outcome
	cause   error
	// after is the checkpoint that the next owner restores if nothing else is published.
	after string
}

func uploadFaults() map[string]uploadFault {
	return map[string]uploadFault{
		"fails": {
			fault:   func(f *statestoretest.Faulty) { f.FailNextPut(checkpoints) },
			outcome: statestore.NotPublished,
			cause:   statestore.ErrUnavailable,
			after:   "a",
		},
		"outage": {
			fault:   func(f *statestoretest.Faulty) { f.Partition() },
			outcome: statestore.NotPublished,
			cause:   statestore.ErrUnavailable,
			after:   "a",
		},
		"lost response": {
			fault: func(f *statestoretest.Faulty) { f.LoseNextResponse(checkpoints, statestore.ErrOutcomeUnknown) },
			after: "b",
		},
		// The store keeps "b", but claims that it has not. Publish believes that, yet the next owner finds "b".
		"lost response reported as unavailable": {
			fault:   func(f *statestoretest.Faulty) { f.LoseNextResponse(checkpoints, statestore.ErrUnavailable) },
			outcome: statestore.NotPublished,
			cause:   statestore.ErrUnavailable,
			after:   "b",
		},
		"spurious conflict": {
			fault: func(f *statestoretest.Faulty) { f.ConflictNextPut(checkpoints) },
			after: "b",
		},
	}
}

// The owner publishes "a", then "b" with a fault, and in half of the cases "c". The next owner must restore the
// last checkpoint that reached the store.
func TestPublishWithStoreFaults(t *testing.T) {
	for name, test := range uploadFaults() {
		for _, third := range []string{"", "c"} {
			t.Run(name+" "+third, func(t *testing.T) {
				withHarness(t, func(t *testing.T, w *harness) {
					l := w.acquire("r")
					s := w.open(l, noCheckpoint)
					w.publish(s, "a")
					test.fault(w.objects)
					err := s.Publish(t.Context(), []byte("b"))
					if test.outcome != "" {
						wantOutcome(t, err, test.outcome, test.cause)
					} else if err != nil {
						t.Error(err)
					}
					w.objects.Heal()
					want := test.after
					if third != "" {
						w.publish(s, third)
						want = third
					}
					w.release(l)
					w.open(w.acquire("next"), want)
				})
			})
		}
	}
}

// An abandoned upload may still complete. Later checkpoints supersede it either way.
func TestPublishSupersedesAbandonedUpload(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r")
		late := &lateStore{ObjectStore: w.objects, match: checkpoints}
		s, _, err := statestore.Open(t.Context(), late, l)
		require.NoError(t, err)
		for _, checkpoint := range []string{"a", "b"} {
			wantOutcome(t, s.Publish(t.Context(), []byte(checkpoint)), statestore.Unknown, statestore.ErrOutcomeUnknown)
		}
		late.match = regexp.MustCompile(`^$`) // matches no name, so later puts succeed
		w.publish(s, "c")
		w.objects.BeforeNextList(func(context.Context) { t.Error("Publish listed the store") })
		w.publish(s, "d")
		w.objects.BeforeNextList(nil)
		// The uploads of "a" and "b" complete only now, after "c" and "d".
		late.arrive(t, 2)
		if got := w.names(); got != "1/0 1/1 1/2 1/3 1/4" {
			t.Errorf("objects = %s, want 1/0 to 1/4", got)
		}
		w.release(l)
		w.open(w.acquire("next"), "d")
	})
}

func TestPublishDoesNotDuplicateAfterLostResponse(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		s := w.open(w.acquire("r"), noCheckpoint)
		w.objects.LoseNextResponse(checkpoints, statestore.ErrOutcomeUnknown)
		w.publish(s, "a")
		if got := w.names(); got != "1/0 1/1" {
			t.Errorf("objects = %s, want 1/0 1/1", got)
		}
	})
}

// A put reports that the object exists, which may result from the store's own retry of this upload. Publish reads the
// object to find out, but it is missing, and a second put fails. So Publish cannot rule out that the first was applied.
func TestPublishUnverifiedConflictIsUnknown(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		store := &hookedStore{ObjectStore: w.objects}
		s, _, err := statestore.Open(t.Context(), store, w.acquire("r"))
		require.NoError(t, err)
		w.objects.ConflictNextPut(checkpoints)
		store.beforeGet = func() { w.objects.FailNextPut(checkpoints) }
		wantOutcome(t, s.Publish(t.Context(), []byte("a")), statestore.Unknown, statestore.ErrUnavailable)
	})
}

// lateStore reports an unknown outcome for matching puts, and applies them later.
type lateStore struct {
	statestore.ObjectStore
	match *regexp.Regexp
	puts  []func(context.Context) error
}

func (s *lateStore) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	if !s.match.MatchString(name) {
		return s.ObjectStore.PutIfAbsent(ctx, name, object)
	}
	object = slices.Clone(object)
	s.puts = append(s.puts, func(ctx context.Context) error { return s.ObjectStore.PutIfAbsent(ctx, name, object) })
	return statestore.ErrOutcomeUnknown
}

// arrive applies the pending puts in order, and checks how many succeed.
func (s *lateStore) arrive(t *testing.T, want int) {
	t.Helper()
	done := 0
	for _, put := range s.puts {
		if put(t.Context()) == nil {
			done++
		}
	}
	if done != want {
		t.Errorf("%d uploads have arrived, want %d", done, want)
	}
}

// Reopening under the same lease restores the latest checkpoint. The older State can no longer
// publish, even after its objects are garbage-collected.
func TestReopenInvalidatesOlderState(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r")
		first := w.open(l, noCheckpoint)
		w.publish(first, "a")
		second := w.open(l, "a")
		wantConflict := func(checkpoint string) {
			t.Helper()
			err := first.Publish(t.Context(), []byte(checkpoint))
			wantOutcome(t, err, statestore.NotPublished, nil)
			if !errors.As(err, new(*statestore.ConflictError)) {
				t.Errorf("older State's Publish = %v, want a ConflictError", err)
			}
		}
		wantConflict("b")
		w.publish(second, "c")
		w.collect(second, "1.2/0 1.2/1")
		wantConflict("d")
		third := w.open(l, "c")
		w.publish(third, "e")
		w.collect(third, "1.3/0 1.3/1")
		wantConflict("f")
		w.release(l)
		w.open(w.acquire("next"), "e")
	})
}

// The first State uploads "a", and never learns the outcome. A second State restores "a", and later deletes its object
// as garbage. No object is then in the way of the first State's puts, but its Publish must still fail.
func TestOlderStateConflictsAfterGarbageCollect(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r")
		late := &lateStore{ObjectStore: w.objects, match: checkpoints}
		first, _, err := statestore.Open(t.Context(), late, l)
		require.NoError(t, err)
		wantOutcome(t, first.Publish(t.Context(), []byte("a")), statestore.Unknown, nil)
		late.arrive(t, 1)
		late.match = regexp.MustCompile(`^$`) // matches no name, so later puts succeed
		second := w.open(l, "a")
		w.publish(second, "b")
		w.collect(second, "1.2/0 1.2/1")
		if err := first.Publish(t.Context(), []byte("c")); !errors.As(err, new(*statestore.ConflictError)) {
			t.Errorf("older State's Publish = %v, want a ConflictError", err)
		}
		w.release(l)
		w.open(w.acquire("next"), "b")
	})
}

func TestPublishTimesOutWhileQueued(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		s := w.open(w.acquire("r"), noCheckpoint)
		w.objects.SlowPuts(checkpoints, statestoretest.Delay(time.Minute))
		slow := make(chan error)
		go func() { slow <- s.Publish(t.Context(), []byte("a")) }()
		advance(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		wantOutcome(t, s.Publish(ctx, []byte("b")), statestore.NotPublished, context.DeadlineExceeded)
		assert.NoError(t, <-slow)
	})
}
