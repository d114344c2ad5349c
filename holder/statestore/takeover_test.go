package statestore_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// An owner saves its state by publishing a "checkpoint" to the object store, and the next owner restores the latest
// checkpoint when it opens the state. These tests end a lease while its owner is publishing.
//
// w.open(l, want) opens the state under the lease l, and checks that it restores the checkpoint want.
// w.objects.SlowPuts(checkpoints, f) runs f in the middle of each upload of a checkpoint, and SlowPuts(nil, nil) stops
// that.

// The key changes owners during the upload of the checkpoint "late". The upload completes, but Publish fails. If the
// next owner has opened the state before the upload arrives, no owner may ever restore "late". Otherwise, all must.
func TestTakeoverDuringUpload(t *testing.T) {
	for name, test := range map[string]struct {
		opened bool // before the upload arrives
		want   string
	}{
		"the new owner is faster": {true, "acknowledged"},
		"the upload is faster":    {false, "late"},
	} {
		t.Run(name, func(t *testing.T) {
			withHarness(t, func(t *testing.T, w *harness) {
				old := w.acquire("old")
				s := w.open(old, noCheckpoint)
				w.publish(s, "acknowledged")
				var next *holder.Lease
				w.objects.SlowPuts(checkpoints, func(context.Context) {
					w.objects.SlowPuts(nil, nil)
					w.release(old)
					next = w.acquire("next")
					if test.opened {
						w.open(next, "acknowledged")
					}
				})
				err := s.Publish(t.Context(), []byte("late"))
				wantOutcome(t, err, statestore.LeaseEnded, nil)
				if fenced, ok := errors.AsType[*lease.FencedError](err); !ok || fenced.Key != testKey {
					t.Errorf("Publish = %v, want a FencedError", err)
				}
				w.open(next, test.want) // again, or for the first time
				w.release(next)         // without a checkpoint of its own
				w.open(w.acquire("third"), test.want)
			})
		})
	}
}

// The lease expires locally during an upload in a partition. Once it resumes, the owner can publish
// again.
func TestUploadOutlastsTheLease(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		leases := leasetest.NewFaulty(w.leases)
		l := w.acquireWith(leases, holder.Config{Owner: "r", TTL: ttl, Margin: ttl / 2, Clock: lease.NewSystemClock()})
		s := w.open(l, noCheckpoint)
		leases.Partition()
		w.objects.SlowPuts(checkpoints, statestoretest.Delay(ttl/2))
		err := s.Publish(t.Context(), []byte("a"))
		wantOutcome(t, err, statestore.LeaseEnded, nil)
		if fenced, ok := errors.AsType[*lease.FencedError](err); !ok || fenced.Reason != lease.ReasonExpiredLocally {
			t.Errorf("Publish = %v, want a FencedError with ReasonExpiredLocally", err)
		}
		w.objects.SlowPuts(nil, nil)
		leases.Heal()
		require.NoError(t, l.Renew(t.Context()))
		w.publish(s, "b")
		w.release(l)
		w.open(w.acquire("next"), "b")
	})
}

// Canceled work holds its lease until it returns, so it can publish a final checkpoint.
func TestPublishDuringShutdown(t *testing.T) {
	for name, stop := range map[string]func(cancel context.CancelFunc, h *holder.Holder) error{
		"context":  func(cancel context.CancelFunc, _ *holder.Holder) error { cancel(); return nil },
		"shutdown": func(_ context.CancelFunc, h *holder.Holder) error { return h.Shutdown(context.Background()) },
	} {
		t.Run(name, func(t *testing.T) {
			withHarness(t, func(t *testing.T, w *harness) {
				h, err := holder.New(w.leases, holder.Config{Owner: "r", TTL: ttl, Clock: lease.NewSystemClock()})
				require.NoError(t, err)
				defer h.Close()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				stopped := make(chan error, 1)
				err = h.Run(ctx, testKey, func(ctx context.Context, l *holder.Lease) error {
					s := w.open(l, noCheckpoint)
					go func() { stopped <- stop(cancel, h) }()
					<-ctx.Done()
					last, cancel := context.WithTimeout(context.WithoutCancel(ctx), l.Remaining())
					defer cancel()
					return s.Publish(last, []byte("last"))
				})
				if failed, ok := errors.AsType[*statestore.PublishError](err); ok {
					t.Errorf("Publish during shutdown = %v, want nil", failed)
				}
				assert.NoError(t, <-stopped)
				w.open(w.acquire("next"), "last")
			})
		})
	}
}

// The old owner's machine was paused, so it still holds its lease by its own clock, and publishes at the same time as
// the new owner. Both uploads succeed, under the object names of their own epochs. A third owner must restore the
// checkpoint of the new owner.
func TestPublishRacesWithFormerOwner(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		old, _ := w.acquirePaused()
		s := w.open(old, noCheckpoint)
		w.publish(s, "a")
		advance(ttl)
		next := w.acquire("next")
		s2 := w.open(next, "a")
		results := make(chan error, 2)
		w.objects.SlowPuts(checkpoints, statestoretest.Delay(time.Second))
		go func() { results <- s.Publish(t.Context(), []byte("of the old one")) }()
		go func() { results <- s2.Publish(t.Context(), []byte("b")) }()
		for range 2 {
			if err := <-results; err != nil {
				t.Error(err) // the old owner cannot know that it is late
			}
		}
		w.release(next)
		w.open(w.acquire("third"), "b")
		if _, _, err := statestore.Open(t.Context(), w.objects, old); !errors.As(err, new(*statestore.SupersededError)) {
			t.Errorf("former owner's Open = %v, want a SupersededError", err)
		}
	})
}
