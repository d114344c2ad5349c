package statestore_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/lease"
)

// An owner saves its state as numbered objects, its "checkpoints". Before those, Open stores object 0, a "marker" that
// names the checkpoint which it has restored. These tests write objects as epoch/number, so "1/0 1/3" is the marker of
// epoch 1 and its third checkpoint. The test code also calls a marker an "opening".
//
// w.acquire returns a lease with the next epoch. w.open(l, want) opens the state, and checks that it restores the
// checkpoint want. w.publish saves a checkpoint.

// collect runs a garbage collection, and checks which objects are left.
func (w *harness) collect(s *statestore.State, left string) {
	w.t.Helper()
	require.NoError(w.t, s.GarbageCollect(w.t.Context()))
	if got := w.names(); got != left {
		w.t.Fatalf("objects after GarbageCollect = %s, want %s", got, left)
	}
}

func TestGarbageCollectKeepsLatestCheckpoint(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r1")
		s := w.open(l, noCheckpoint)
		w.collect(s, "1/0")
		for _, checkpoint := range []string{"a", "b", "c"} {
			w.publish(s, checkpoint)
		}
		w.collect(s, "1/0 1/3")
		w.publish(s, "d")
		w.release(l)

		l = w.acquire("r2")
		s = w.open(l, "d")
		w.collect(s, "1/4 2/0") // r2 has published nothing, so d is still needed
		w.release(l)
		l = w.acquire("r3")
		s = w.open(l, "d")
		w.publish(s, "e")
		w.collect(s, "3/0 3/1")

		require.NoError(t, l.Forget(t.Context()))
		w.collect(s, "")
		w.release(l)
		w.open(w.acquire("r4"), noCheckpoint)
	})
}

// A collection needs four deletions, and a fault stops it after 0 to 3 of them, or not at all. Wherever it stops, the
// next owner must restore the newest checkpoint, and its collection must delete the rest of the garbage.
//
// The four deletions are:
//
//  1. All of epoch 1, which has one prefix: its marker and checkpoint a.
//  2. 2/0, the first marker of epoch 2. Reopening the state has stored a newer one.
//  3. 2/1, checkpoint b.
//  4. 2/2, checkpoint c. Checkpoint d, 2/3, is the newest and stays.
func TestGarbageCollectPartialFailure(t *testing.T) {
	for deletions := range 5 {
		for name, fail := range map[string]func(w *harness){
			"failed":        func(w *harness) { w.objects.FailNextDelete() },
			"lost response": func(w *harness) { w.objects.LoseNextResponse(anything, statestore.ErrUnavailable) },
		} {
			t.Run(name, func(t *testing.T) {
				withHarness(t, func(t *testing.T, w *harness) {
					l := w.acquire("r1")
					w.publish(w.open(l, noCheckpoint), "a")
					w.release(l)
					l = w.acquire("r2")
					s := w.open(l, "a")
					for _, checkpoint := range []string{"b", "c", "d"} {
						w.publish(s, checkpoint)
					}

					// Reopen the state on a store that injects the fault after that many deletions.
					left := deletions
					w.objects.Heal()
					store := &deletingStore{ObjectStore: w.objects, before: func() {
						if left == 0 {
							fail(w)
						}
						left--
					}}
					s, _, err := statestore.Open(t.Context(), store, l)
					require.NoError(t, err)
					err = s.GarbageCollect(t.Context())
					if deletions == 4 {
						assert.NoError(t, err)
					} else {
						assert.ErrorIs(t, err, statestore.ErrUnavailable, "a fault after %d deletions", deletions)
					}

					w.release(l)
					w.collect(w.open(w.acquire("r3"), "d"), "2/3 3/0")
				})
			})
		}
	}
}

// deletingStore runs a hook before each deletion.
type deletingStore struct {
	statestore.ObjectStore
	before func()
}

func (s *deletingStore) DeletePrefix(ctx context.Context, prefix string) error {
	s.before()
	return s.ObjectStore.DeletePrefix(ctx, prefix)
}

// New checkpoints appear just before a collection lists the objects: first from the same owner, then from the next one.
// The collection must keep them, and also the checkpoint that was the newest when it began.
func TestGarbageCollectKeepsConcurrentCheckpoints(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r1")
		s := w.open(l, noCheckpoint)
		w.publish(s, "a")
		w.publish(s, "b")
		w.objects.BeforeNextList(func(context.Context) { w.publish(s, "c") })
		w.collect(s, "1/0 1/2 1/3")
		w.objects.BeforeNextList(func(context.Context) {
			w.release(l)
			l = w.acquire("r2")
			w.publish(w.open(l, "c"), "d")
		})
		w.collect(s, "1/0 1/3 2/0 2/1")
		w.release(l)
		w.open(w.acquire("r3"), "d")
	})
}

// One deletion removes all objects whose names have a common prefix. Numbers in names are padded with zeros, so the
// prefix "12x" covers 120 to 129. The garbage of 12 epochs and 1,233 checkpoints thus takes only 40 deletions.
func TestGarbageCollectDeletesByPrefix(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		for range 12 {
			l := w.acquire("r")
			_, _, err := statestore.Open(t.Context(), w.objects, l)
			require.NoError(t, err)
			w.release(l)
		}
		calls := 0
		store := &deletingStore{ObjectStore: w.objects, before: func() { calls++ }}
		s, _, err := statestore.Open(t.Context(), store, w.acquire("r"))
		require.NoError(t, err)
		for range 1234 {
			w.publish(s, "a")
		}
		w.collect(s, "13/0 13/1234")
		const (
			oldEpochs = 1 + 3     // 0x, and 10 to 12
			below1000 = 9 + 9 + 9 // checkpoints 1 to 9, 1x to 9x, and 1xx to 9xx
			from1000  = 2 + 3 + 4 // 10xx and 11xx, 120x to 122x, and 1230 to 1233
		)
		if want := oldEpochs + below1000 + from1000; calls != want {
			t.Errorf("%d deletions, want %d", calls, want)
		}
	})
}

// The number of objects must not grow with the number of reopens.
func TestGarbageCollectAfterManyReopens(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r")
		want := noCheckpoint
		for i := range 250 {
			s := w.open(l, want)
			want = fmt.Sprint(i)
			w.publish(s, want)
			if i%50 == 49 {
				require.NoError(t, s.GarbageCollect(t.Context()))
			}
		}
		if n := len(strings.Fields(w.names())); n != 2 {
			t.Errorf("GarbageCollect left %d objects, want an opening and a checkpoint", n)
		}
	})
}

// A paused owner still holds its lease by its own clock. It must not delete the older checkpoint
// that the new owner restored.
func TestGarbageCollectRejectsFormerOwner(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		old, leases := w.acquirePaused()
		s := w.open(old, noCheckpoint)
		w.publish(s, "a")
		advance(ttl)
		next := w.acquire("next")
		w.open(next, "a")
		w.publish(s, "late")
		leases.Partition()
		if err := s.GarbageCollect(t.Context()); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("GarbageCollect during a partition = %v, want ErrUnavailable", err)
		}
		leases.Heal()
		if err := s.GarbageCollect(t.Context()); lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("GarbageCollect after a takeover = %v, want LEASE_LOST", err)
		}
		w.release(next)
		w.open(w.acquire("third"), "a")
	})
}
