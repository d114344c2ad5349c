package storage_test

import (
	"bytes"
	"math"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// observed is a backend that remembers the last metadata record.
type observed struct {
	storage.Backend
	dir        string
	metadata   []byte
	beforeNext func() // if not nil, the next write calls it first
}

func (o *observed) Write(c storage.LogChange) error {
	if before := o.beforeNext; before != nil {
		o.beforeNext = nil
		before()
	}
	o.metadata = c.Metadata
	return o.Backend.Write(c)
}

// openObserved returns stores with the entries 1 to 10, and a snapshot up to 4.
func openObserved(t *testing.T) (*storage.Stores, *observed) {
	backend := &observed{dir: memdir.New(t)}
	cfg := config(t, backend.dir)
	cfg.Wrap = func(inner storage.Backend) storage.Backend {
		backend.Backend = inner
		return backend
	}
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 10, 1)))
	require.NoError(t, snapshotAt(4)(s))
	return s, backend
}

type writer func(*storage.Stores) error

func snapshotAt(index uint64) writer {
	return func(s *storage.Stores) error {
		_, err := takeSnapshot(s, index, 1, 8)
		return err
	}
}

// Every writer replaces the whole metadata record. If one starts while another is inside the backend, the record must
// end up as if they had run in turn. Otherwise a snapshot, for example, could erase a vote.
func TestMetadataKeepsChangesOfConcurrentWriters(t *testing.T) {
	writers := map[string]writer{
		"term":           func(s *storage.Stores) error { return setTerm(s, 2) },
		"vote":           func(s *storage.Stores) error { return castVote(s, 2, "a") },
		"append":         func(s *storage.Stores) error { return s.Logs.StoreLog(entry(11, 1)) },
		"compaction":     func(s *storage.Stores) error { return s.Logs.DeleteRange(1, 3) },
		"truncation":     func(s *storage.Stores) error { return s.Logs.DeleteRange(9, math.MaxUint64) },
		"snapshot":       snapshotAt(6),
		"older snapshot": snapshotAt(5),
	}
	for firstName, first := range writers {
		for secondName, second := range writers {
			leavesGap := firstName == "truncation" && secondName == "append"
			if firstName == secondName || leavesGap {
				continue
			}
			t.Run(firstName+" then "+secondName, func(t *testing.T) {
				s, inTurn := openObserved(t)
				require.NoError(t, first(s))
				_ = second(s) // a snapshot that is older than the newest is rejected

				s, overlapped := openObserved(t)
				done := make(chan error, 1)
				overlapped.beforeNext = func() {
					assert.Zero(t, readVote(t, s), "a term or vote is visible before it is durable")
					assert.NoError(t, compareLog(s.Logs, entries(1, 10, 1)), "a change is visible before it is durable")
					go func() { done <- second(s) }()
					polltest.Eventually(t, polltest.Limit(), "the second writer ends or waits", func() bool {
						return len(done) > 0 || waitsForMutex()
					})
				}
				require.NoError(t, first(s))
				require.NoError(t, <-done)
				require.Equal(t, inTurn.metadata, overlapped.metadata)
			})
		}
	}
}

// waitsForMutex reports whether any goroutine is blocked on a mutex, which synctest.Wait cannot detect.
func waitsForMutex() bool {
	stacks := make([]byte, 64<<10)
	return bytes.Contains(stacks[:runtime.Stack(stacks, true)], []byte("[sync.Mutex.Lock"))
}

// Raft compacts the log after a snapshot is closed, so the snapshot must fail if its index was not stored.
func TestSnapshotFailsIfItsIndexIsNotStored(t *testing.T) {
	cfg := config(t, memdir.New(t))
	cfg.Wrap = (&faulty{failWrite: 1}).wrap
	cfg.OnFailure = func(error) {}
	require.ErrorIs(t, snapshotAt(4)(open(t, cfg)), errInjected)
}
