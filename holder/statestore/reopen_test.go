package statestore_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/lease"
)

// In these tests, w.acquire returns a lease with the next epoch. w.open(l, want) opens the state, and checks
// that it restores the checkpoint want. Objects are written as epoch/number: "1/0 1/3" is the open marker of
// epoch 1 and its third checkpoint. "1.2/0" is the marker of the second Open in epoch 1. SlowPuts runs a
// function in the middle of an upload, of either open markers ("openings") or checkpoints.

func wantConflict(t *testing.T, err error) {
	t.Helper()
	if !errors.As(err, new(*statestore.ConflictError)) {
		t.Errorf("got %v, want a ConflictError", err)
	}
}

func TestOlderStateEndsWhenOpenBegins(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r")
		old := w.open(l, noCheckpoint)
		w.publish(old, "a")
		w.objects.SlowPuts(openings, func(ctx context.Context) {
			w.objects.SlowPuts(nil, nil)
			err := old.Publish(ctx, []byte("b"))
			wantOutcome(t, err, statestore.NotPublished, nil)
			wantConflict(t, err)
			wantConflict(t, old.GarbageCollect(ctx))
		})
		w.publish(w.open(l, "a"), "c")
		w.release(l)
		w.open(w.acquire("next"), "c")
	})
}

func TestLaterOfTwoConcurrentOpensWins(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r")
		w.objects.SlowPuts(openings, func(context.Context) {
			w.objects.SlowPuts(nil, nil)
			w.publish(w.open(l, noCheckpoint), "a")
		})
		_, _, err := statestore.Open(t.Context(), w.objects, l)
		wantConflict(t, err)
		w.open(l, "a")
	})
}

// The response to a put is lost, and the checkpoint is restored and garbage-collected before
// Publish can verify it.
func TestRestoredCheckpointIsNotReportedAsUnpublished(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r")
		store := &hookedStore{ObjectStore: w.objects}
		old, _, err := statestore.Open(t.Context(), store, l)
		require.NoError(t, err)
		w.objects.LoseNextResponse(checkpoints, statestore.ErrOutcomeUnknown)
		store.beforeGet = func() {
			reopened := w.open(l, "a")
			w.publish(reopened, "b")
			w.collect(reopened, "1.2/0 1.2/1")
		}
		err = old.Publish(t.Context(), []byte("a"))
		wantOutcome(t, err, statestore.Unknown, nil)
		wantConflict(t, err)
		w.release(l)
		w.open(w.acquire("next"), "b")
	})
}

func TestCheckpointCollectedByNextOwnerIsNotReportedAsCorrupt(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		old, _ := w.acquirePaused()
		w.publish(w.open(old, noCheckpoint), "a")
		store := &hookedStore{ObjectStore: w.objects, beforeGet: func() {
			advance(ttl)
			next := w.open(w.acquire("next"), "a")
			w.publish(next, "b")
			w.collect(next, "2/0 2/1")
		}}
		if _, _, err := statestore.Open(t.Context(), store, old); lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("former owner's Open = %v, want LEASE_LOST", err)
		}
	})
}

// Another cluster that shares the store can have the same epoch and generation.
func TestForeignObjectIsNotMistakenForOwnUpload(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		other := &harness{t: t, leases: newLeases(), objects: w.objects}
		w.objects.SlowPuts(openings, func(context.Context) {
			w.objects.SlowPuts(nil, nil)
			other.open(other.acquire("r"), noCheckpoint)
		})
		if _, _, err := statestore.Open(t.Context(), w.objects, w.acquire("r")); !errors.As(err, new(*statestore.SupersededError)) {
			t.Errorf("Open = %v, want a SupersededError", err)
		}
	})
}
