package statestore_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/lease"
)

func (w *harness) sweep(s *statestore.State, left string) {
	w.t.Helper()
	if err := s.GarbageCollect(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
	if got := w.names(); got != left {
		w.t.Fatalf("the sweep has left %s, want %s", got, left)
	}
}

func TestAGarbageCollectionLeavesWhatARestoreNeeds(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r1")
		s := w.open(l, "-")
		w.sweep(s, "1/0")
		for _, checkpoint := range []string{"a", "b", "c"} {
			w.publish(s, checkpoint)
		}
		w.sweep(s, "1/0 1/3")
		w.publish(s, "d")
		w.release(l)

		l = w.acquire("r2")
		s = w.open(l, "d")
		w.sweep(s, "1/4 2/0") // r2 has published nothing: the next owner begins with d too
		w.release(l)
		l = w.acquire("r3")
		s = w.open(l, "d")
		w.publish(s, "e")
		w.sweep(s, "3/0 3/1")

		if err := l.Forget(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.sweep(s, "")
		w.release(l)
		w.open(w.acquire("r4"), "-")
	})
}

// A sweep may stop anywhere. An owner that opens the state then has the newest checkpoint, and the next
// sweep deletes the rest.
func TestAGarbageCollectionThatFailsHalfWay(t *testing.T) {
	for deletions := range 5 {
		for name, fail := range map[string]func(w *harness){
			"failed":      func(w *harness) { w.objects.FailNextDelete() },
			"lost answer": func(w *harness) { w.objects.LoseNextResponse(anything, statestore.ErrUnavailable) },
		} {
			t.Run(name, func(t *testing.T) {
				withHarness(t, func(t *testing.T, w *harness) {
					l := w.acquire("r1")
					w.publish(w.open(l, "-"), "a")
					w.release(l)
					l = w.acquire("r2")
					s := w.open(l, "a")
					for _, checkpoint := range []string{"b", "c", "d"} {
						w.publish(s, checkpoint)
					}
					left := deletions
					w.objects.Heal()
					store := &deletingStore{ObjectStore: w.objects, before: func() {
						if left == 0 {
							fail(w)
						}
						left--
					}}
					s, _, err := statestore.Open(t.Context(), store, l)
					if err != nil {
						t.Fatal(err)
					}
					if err := s.GarbageCollect(t.Context()); (err == nil) != (deletions == 4) || err != nil && !errors.Is(err, statestore.ErrUnavailable) {
						t.Errorf("swept: %v", err)
					}
					w.release(l)
					w.sweep(w.open(w.acquire("r3"), "d"), "2/3 3/0")
				})
			})
		}
	}
}

// deletingStore calls before each deletion.
type deletingStore struct {
	statestore.ObjectStore
	before func()
}

func (s *deletingStore) DeletePrefix(ctx context.Context, prefix string) error {
	s.before()
	return s.ObjectStore.DeletePrefix(ctx, prefix)
}

// What appears while a sweep is under way is newer than what it knows.
func TestCheckpointsThatArePublishedDuringAGarbageCollection(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r1")
		s := w.open(l, "-")
		w.publish(s, "a")
		w.publish(s, "b")
		w.objects.BeforeNextList(func(context.Context) { w.publish(s, "c") })
		w.sweep(s, "1/0 1/2 1/3")
		w.objects.BeforeNextList(func(context.Context) {
			w.release(l)
			l = w.acquire("r2")
			w.publish(w.open(l, "c"), "d")
		})
		w.sweep(s, "1/0 1/3 2/0 2/1")
		w.release(l)
		w.open(w.acquire("r3"), "d")
	})
}

func TestAGarbageCollectionOfManyCheckpointsTakesFewCalls(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		for range 12 {
			l := w.acquire("r")
			if _, _, err := statestore.Open(t.Context(), w.objects, l); err != nil {
				t.Fatal(err)
			}
			w.release(l)
		}
		calls := 0
		s, _, err := statestore.Open(t.Context(), &deletingStore{ObjectStore: w.objects, before: func() { calls++ }}, w.acquire("r"))
		if err != nil {
			t.Fatal(err)
		}
		for range 1234 {
			w.publish(s, "a")
		}
		w.sweep(s, "13/0 13/1234")
		if want := 1 + 3 + 9 + 9 + 9 + 2 + 3 + 4; calls != want { // epochs, then checkpoints, by their digits
			t.Errorf("%d deletions, want %d", calls, want)
		}
	})
}

// A lease can outlast any number of runs, and what is remembered of them is bounded.
func TestManyRunsUnderOneLease(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r")
		want := "-"
		for i := range 250 {
			s := w.open(l, want)
			want = fmt.Sprint(i)
			w.publish(s, want)
			if i%50 == 49 {
				if err := s.GarbageCollect(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		}
		if n := len(strings.Fields(w.names())); n != 2 {
			t.Errorf("the last sweep has left %d objects, want an opening and a checkpoint", n)
		}
	})
}

// An owner that was paused holds its lease by its own clock. Its newest checkpoint is not what the new owner
// began with, so it must not delete any other.
func TestAFormerOwnerSweepsNothing(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		old, leases := w.acquirePaused()
		s := w.open(old, "-")
		w.publish(s, "a")
		advance(ttl)
		next := w.acquire("next")
		w.open(next, "a")
		w.publish(s, "late")
		leases.Partition()
		if err := s.GarbageCollect(t.Context()); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("swept without the lease store: %v", err)
		}
		leases.Heal()
		if err := s.GarbageCollect(t.Context()); lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("swept without a lease: %v", err)
		}
		w.release(next)
		w.open(w.acquire("third"), "a")
	})
}
