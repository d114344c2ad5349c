package statestore_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/lease"
)

// In these tests, w.acquire returns a lease with the next epoch. w.open(l, want) opens the state, and checks that it
// restores the checkpoint want. Each Open writes a marker object, which the test code calls an "opening".
//
// w.objects is an object store with faults. Its SlowPuts(pattern, hook) calls hook just before it stores each matching
// object: either openings or checkpoints. A hook that must run only once removes itself with SlowPuts(nil, nil).
//
// w.acquirePaused returns a lease whose holder's clock is frozen. After advance(ttl), the lease has expired at the
// store, but its holder still considers it held.

// The former owner uploads "late" during the next owner's Open, which lists the objects and then writes its opening. An
// upload before the listing is restored. One after it must be ignored, by the third owner too.
func TestOpenRacesWithLateUpload(t *testing.T) {
	for name, test := range map[string]struct {
		// when arranges for upload to run during the next Open: just before Open lists the objects, or just before its
		// opening is stored.
		when func(f *statestoretest.Faulty, upload func(context.Context))
		want string
	}{
		"before the listing": {(*statestoretest.Faulty).BeforeNextList, "late"},
		"after the listing": {func(f *statestoretest.Faulty, upload func(context.Context)) {
			f.SlowPuts(openings, upload)
		}, "a"},
	} {
		t.Run(name, func(t *testing.T) {
			withHarness(t, func(t *testing.T, w *harness) {
				old, _ := w.acquirePaused()
				s := w.open(old, noCheckpoint)
				w.publish(s, "a")
				advance(ttl)
				next := w.acquire("next")
				test.when(w.objects, func(context.Context) { w.publish(s, "late") })
				w.open(next, test.want)
				// names shortens each object to epoch/number, where 0 is the opening. So "a" is 1/1, and "late" is 1/2.
				if got := w.names(); got != "1/0 1/1 1/2 2/0" {
					t.Fatalf("objects = %s, want the late upload among them", got)
				}
				w.release(next)
				w.open(w.acquire("third"), test.want)
			})
		})
	}
}

// hookedStore calls beforeGet once.
type hookedStore struct {
	statestore.ObjectStore
	beforeGet func()
}

func (s *hookedStore) Get(ctx context.Context, name string) ([]byte, error) {
	if hook := s.beforeGet; hook != nil {
		s.beforeGet = nil
		hook()
	}
	return s.ObjectStore.Get(ctx, name)
}

func TestOpenFailsIfLeaseEnds(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r")
		w.objects.SlowPuts(openings, func(context.Context) { w.release(l) })
		if s, _, err := statestore.Open(t.Context(), w.objects, l); lease.CodeOf(err) != lease.CodeFenced || s != nil {
			t.Errorf("Open = %v, %v, want nil, FENCED", s, err)
		}
	})
}

// A paused owner that opens the state after a takeover could restore a stale checkpoint. Here its lease expires and is
// taken over during its Open. That Open must fail while it cannot reach the lease store, and so must a later one that
// can.
func TestOpenRejectsFormerOwner(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		old, leases := w.acquirePaused()
		leases.Partition()
		w.objects.SlowPuts(openings, func(context.Context) {
			w.objects.SlowPuts(nil, nil)
			advance(ttl)
			w.acquire("next")
		})
		if _, _, err := statestore.Open(t.Context(), w.objects, old); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Open during a partition = %v, want ErrUnavailable", err)
		}
		leases.Heal()
		if _, _, err := statestore.Open(t.Context(), w.objects, old); lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("Open after a takeover = %v, want LEASE_LOST", err)
		}
	})
}

func TestOpenWithStoreFaults(t *testing.T) {
	for name, test := range map[string]struct {
		fault func(f *statestoretest.Faulty)
		want  error
	}{
		"outage": {fault: (*statestoretest.Faulty).Partition, want: statestore.ErrUnavailable},
		// The upload of the opening fails, and stores nothing.
		"no opening": {
			fault: func(f *statestoretest.Faulty) { f.FailNextPut(openings) },
			want:  statestore.ErrUnavailable,
		},
		// The opening is stored, but the response is lost.
		"lost opening": {
			fault: func(f *statestoretest.Faulty) { f.LoseNextResponse(openings, statestore.ErrOutcomeUnknown) },
			want:  nil,
		},
		// The opening is stored, but the store claims that it was not.
		"denied opening": {
			fault: func(f *statestoretest.Faulty) { f.LoseNextResponse(openings, statestore.ErrUnavailable) },
			want:  statestore.ErrUnavailable,
		},
		// The store claims that the opening exists, although it does not. Open uploads it again.
		"conflicting opening": {fault: func(f *statestoretest.Faulty) { f.ConflictNextPut(openings) }, want: nil},
	} {
		t.Run(name, func(t *testing.T) {
			withHarness(t, func(t *testing.T, w *harness) {
				l := w.acquire("r")
				w.publish(w.open(l, noCheckpoint), "a")
				w.release(l)
				l = w.acquire("next")
				test.fault(w.objects)
				_, checkpoint, err := statestore.Open(t.Context(), w.objects, l)
				assert.ErrorIs(t, err, test.want)
				if test.want == nil {
					assert.Equal(t, "a", string(checkpoint))
				} else {
					assert.Empty(t, checkpoint)
				}
				w.objects.Heal()
				w.publish(w.open(l, "a"), "b")
				w.release(l)
				w.open(w.acquire("third"), "b")
			})
		})
	}
}

// The key is forgotten in the middle of an upload, which discards its state. That lease can then neither publish nor
// open. Later owners start without a checkpoint, and what they publish is restored as usual.
func TestForgottenStateIsNotRestored(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.acquire("r1")
		w.publish(w.open(l, noCheckpoint), "a")
		w.release(l)
		l = w.acquire("r2")
		s := w.open(l, "a")
		w.publish(s, "b")
		w.objects.SlowPuts(checkpoints, func(context.Context) {
			w.objects.SlowPuts(nil, nil)
			assert.NoError(t, l.Forget(t.Context()))
		})
		wantOutcome(t, s.Publish(t.Context(), []byte("while it is forgotten")), statestore.NotPublished,
			statestore.ErrForgotten)
		wantOutcome(t, s.Publish(t.Context(), []byte("after that")), statestore.NotPublished, statestore.ErrForgotten)
		if _, _, err := statestore.Open(t.Context(), w.objects, l); !errors.Is(err, statestore.ErrForgotten) {
			t.Errorf("Open = %v, want ErrForgotten", err)
		}
		w.release(l)
		l = w.acquire("r3")
		w.release(l) // without opening the state
		l = w.acquire("r4")
		w.publish(w.open(l, noCheckpoint), "c")
		w.release(l)
		w.open(w.acquire("r5"), "c")
	})
}

func TestOpenDetectsCorruption(t *testing.T) {
	// The name of the object to corrupt: the first checkpoint of the first Open in epoch 1. dir is the prefix of the
	// test's key.
	checkpoint := dir + "00000000000000000001/00000000000000000001/00000000000000000001"
	edit := func(change func([]byte) []byte) func(*testing.T, *statestoretest.Memory) {
		return func(t *testing.T, m *statestoretest.Memory) {
			object, err := m.Get(t.Context(), checkpoint)
			if err == nil {
				err = errors.Join(m.DeletePrefix(t.Context(), checkpoint),
					m.PutIfAbsent(t.Context(), checkpoint, change(object)))
			}
			require.NoError(t, err)
		}
	}
	for name, test := range map[string]struct {
		corrupt func(*testing.T, *statestoretest.Memory)
		want    string
	}{
		"bit flip": {
			corrupt: edit(func(b []byte) []byte {
				b[len(b)-1] ^= 1
				return b
			}),
			want: "checksum",
		},
		"truncated": {
			corrupt: edit(func(b []byte) []byte { return b[:len(b)-1] }),
			want:    "it has 11 bytes instead of 12",
		},
		// All of the object's content is lost.
		"all": {
			corrupt: edit(func([]byte) []byte { return nil }),
			want:    "header",
		},
		"wrong key": {
			corrupt: edit(func(b []byte) []byte { return bytes.Replace(b, []byte(`orders/7`), []byte(`orders/8`), 1) }),
			want:    "orders/8",
		},
		"missing": {
			corrupt: func(t *testing.T, m *statestoretest.Memory) {
				require.NoError(t, m.DeletePrefix(t.Context(), checkpoint))
			},
			want: "missing",
		},
		"invalid name": {
			corrupt: func(t *testing.T, m *statestoretest.Memory) {
				require.NoError(t, m.PutIfAbsent(t.Context(), dir+"1/2", nil))
			},
			want: "name",
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHarness(t, func(t *testing.T, w *harness) {
				l := w.acquire("r1")
				w.publish(w.open(l, noCheckpoint), "a state of 1")
				w.release(l)
				l = w.acquire("r2")
				w.open(l, "a state of 1") // whose opening names the checkpoint
				w.release(l)
				test.corrupt(t, w.memory)
				_, restored, err := statestore.Open(t.Context(), w.objects, w.acquire("r3"))
				corrupt, ok := errors.AsType[*statestore.CorruptError](err)
				if !ok || !strings.Contains(corrupt.Error(), test.want) || restored != nil {
					t.Errorf("Open = %q, %v, want a CorruptError with %q", restored, err, test.want)
				}
			})
		})
	}
}

// A newly bootstrapped cluster restarts its epochs at 1. Its first owner must not open a state that has reached epoch
// 3.
func TestOpenRejectsStateOfAnotherCluster(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		for range 3 {
			l := w.acquire("r")
			w.open(l, noCheckpoint)
			w.release(l)
		}
		other := &harness{t: t, leases: newLeases(), objects: w.objects}
		_, _, err := statestore.Open(t.Context(), w.objects, other.acquire("r"))
		superseded, ok := errors.AsType[*statestore.SupersededError](err)
		if !ok || superseded.Epoch != 1 || superseded.Newer != 3 || lease.CodeOf(err) != "" {
			t.Errorf("Open = %v, want epoch 1 superseded by 3, without an error code", err)
		}
	})
}

// After a downgrade, Open finds an object in a newer format. It must not return a CorruptError, whose advice to forget
// the state would discard intact data.
func TestNewerFormatIsNotCorrupt(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		w.release(w.acquire("r1"))
		name := dir + "00000000000000000001/00000000000000000001/00000000000000000001"
		require.NoError(t, w.memory.PutIfAbsent(t.Context(), name, []byte(`{"leasenode_state":2}`+"\n")))
		_, checkpoint, err := statestore.Open(t.Context(), w.objects, w.acquire("r2"))
		assert.ErrorIs(t, err, errors.ErrUnsupported)
		assert.NotErrorAs(t, err, new(*statestore.CorruptError))
		assert.Nil(t, checkpoint)
	})
}
