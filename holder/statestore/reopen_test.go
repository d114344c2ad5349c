package statestore_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/lease"
)

// An owner opens its state, which restores the latest "checkpoint", and then publishes new checkpoints. Each Open first
// stores a marker object. An owner may open its state again in the same epoch, after which the earlier State must no
// longer publish. These tests let an Open race with other calls.
//
//	w.acquire(owner)                 returns a lease with the next epoch
//	w.open(l, want)                  opens the state, and checks that it restores the checkpoint want
//	w.objects.SlowPuts(openings, f)  runs f in the middle of each upload of a marker; SlowPuts(nil, nil) stops that
//	w.collect(s, left)               collects garbage, and checks which objects are left
//
// Objects are written as epoch/number, where number 0 is the marker. "1.2/0" is the marker of the second Open in epoch
// 1.

func wantConflict(t *testing.T, err error) {
	t.Helper()
	if !errors.As(err, new(*statestore.ConflictError)) {
		t.Errorf("got %v, want a ConflictError", err)
	}
}

// While a second Open is uploading its marker, the first State must already refuse to publish or collect garbage.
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

// While one Open is uploading its marker, a second Open completes and publishes. The first Open must fail.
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

// The response to the upload of checkpoint "a" is lost, so Publish reads the object back to see whether it exists. Just
// before that read, a second Open restores "a", replaces it, and deletes it. Publish finds nothing, but must not report
// that "a" was never published.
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

// A paused owner's Open is about to read checkpoint "a", when the next owner takes over and deletes it. That Open must
// report a lost lease, and not a corrupt store.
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

// Two clusters share one store, and both grant epoch 1, so their owners' markers have the same name. The other owner's
// marker arrives first. Open must fail, and not take that marker for its own upload.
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
