package storage_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// The stores are "fail-stop": after the first I/O error, they call Config.OnFailure once, and reject all writes. The
// type failures records those calls.
//
// entries(first, last, term) makes log entries, and takeSnapshot(s, index, term, size) stores a snapshot. crashCopy
// copies a directory as a process crash would leave it.

var errInjected = errors.New("input/output error")

// faulty is a backend in which one write or one read fails.
type faulty struct {
	storage.Backend
	failWrite, failRead int32 // which call fails, counted from 1, or 0 for none
	failMode            failMode

	writes, reads, writesAfterFailure atomic.Int32
}

type failMode int

const (
	failBefore failMode = iota // fail without writing
	failAfter                  // write, then fail
	failPanic                  // panic, as bbolt does on a corrupt page
	numFailModes
)

// wrap is a Config.Wrap that puts f in front of the real backend.
func (f *faulty) wrap(backend storage.Backend) storage.Backend {
	f.Backend = backend
	return f
}

func (f *faulty) Write(c storage.LogChange) error {
	n := f.writes.Add(1)
	if n > f.failWrite {
		f.writesAfterFailure.Add(1)
	}
	if n != f.failWrite {
		return f.Backend.Write(c)
	}
	switch f.failMode {
	case failAfter:
		return errors.Join(f.Backend.Write(c), errInjected)
	case failPanic:
		panic("invalid page 7")
	default:
		return errInjected
	}
}

func (f *faulty) Read(index uint64) ([]byte, error) {
	if f.reads.Add(1) == f.failRead {
		return nil, errInjected
	}
	return f.Backend.Read(index)
}

// model is the expected content of the stores.
type model struct {
	log     []*raft.Log
	vote    vote
	covered uint64 // the index of the newest snapshot
}

// last is the index of the last entry.
func (m *model) last() uint64 { return m.log[len(m.log)-1].Index }

// step applies a random operation to s, and returns the resulting model.
func (m *model) step(r *rand.Rand, s *storage.Stores) (model, error) {
	next := *m
	switch r.IntN(8) {
	case 0: // start a new term
		next.vote.current = m.vote.current + 1 + uint64(r.IntN(3))
		return next, setTerm(s, next.vote.current)
	case 1: // vote
		next.vote.term = m.vote.current
		next.vote.candidate = fmt.Sprintf("n%d", r.IntN(5))
		return next, castVote(s, next.vote.term, next.vote.candidate)
	case 2: // take a snapshot
		next.covered = m.log[r.IntN(len(m.log))].Index
		if next.covered < m.covered {
			return *m, nil
		}
		_, err := takeSnapshot(s, next.covered, m.vote.current, r.IntN(2000))
		return next, err
	case 3: // delete the entries that the snapshot covers, but never the last one
		high := min(m.covered, m.last()-1)
		if high < m.log[0].Index {
			return *m, nil
		}
		next.log = m.log[high-m.log[0].Index+1:]
		return next, s.Logs.DeleteRange(0, high)
	case 4: // delete up to three entries at the end
		low := m.last() - min(m.last()-1, uint64(r.IntN(3)))
		if low <= m.covered || low <= m.log[0].Index {
			return *m, nil
		}
		next.log = slices.Clip(m.log[:low-m.log[0].Index])
		return next, s.Logs.DeleteRange(low, m.last())
	default: // append
		more := entries(m.last()+1, m.last()+1+uint64(r.IntN(5)), m.vote.current)
		next.log = append(slices.Clip(m.log), more...)
		return next, s.Logs.StoreLogs(more)
	}
}

// compare returns an error if the content of s differs from the model.
func (m *model) compare(t *testing.T, s *storage.Stores) error {
	if got := readVote(t, s); got != m.vote {
		return fmt.Errorf("the vote is %+v, want %+v", got, m.vote)
	}
	return compareLog(s.Logs, m.log)
}

// No write is acknowledged after the first failure, and all earlier writes are intact.
func TestFailStopAfterWriteError(t *testing.T) {
	for seed := range uint64(testsize.Pick(300, 15)) {
		r := rand.New(rand.NewPCG(seed, 3))
		dir := memdir.New(t)
		var failed failures
		f := &faulty{failWrite: 2 + r.Int32N(40), failMode: failMode(r.IntN(int(numFailModes)))}
		cfg := config(t, dir)
		cfg.OnFailure = failed.onFailure
		cfg.Wrap = f.wrap
		s, err := storage.Open(cfg)
		require.NoError(t, err)
		before := model{log: entries(1, 1, 1)}
		require.NoError(t, s.Logs.StoreLogs(before.log))

		// Run random operations until one fails. It may or may not have taken effect.
		after := before
		for err == nil {
			before = after
			after, err = before.step(r, s)
		}
		checkFailStop(t, s, err, &failed)
		if n := f.writesAfterFailure.Load(); n > 0 {
			t.Errorf("seed %d: %d writes after the failure, want 0", seed, n)
		}
		reopened := open(t, config(t, crashCopy(t, dir)))
		if err1, err2 := before.compare(t, reopened), after.compare(t, reopened); err1 != nil && err2 != nil {
			t.Errorf("seed %d: content matches neither the state before the failed write (%v) nor after it (%v)",
				seed, err1, err2)
		}
		closeStores(t, reopened)
		if err := s.Close(); err != nil && f.failMode != failPanic {
			t.Error(err)
		}
		if f.failMode == failPanic {
			require.NoError(t, f.Backend.Close()) // Stores.Close skips a backend that panicked
		}
	}
}

// checkFailStop fails the test unless every write fails with err.
func checkFailStop(t *testing.T, s *storage.Stores, err error, failed *failures) {
	t.Helper()
	want, ok := errors.AsType[*storage.Error](err)
	require.True(t, ok, "got %v, want a storage.Error", err)
	require.Same(t, want, s.Err(), "Err()")
	require.EqualValues(t, 1, failed.count.Load(), "calls of OnFailure")
	require.Same(t, want, *failed.err.Load(), "the error that OnFailure got")
	last, _ := s.Logs.LastIndex()
	_, create := takeSnapshot(s, 1000, 1000, 8)
	for operation, err := range map[string]error{
		"StoreLog":       s.Logs.StoreLog(entry(last+1, 1)),
		"DeleteRange":    s.Logs.DeleteRange(last, last),
		"SetUint64":      setTerm(s, 1000),
		"term of a vote": s.Stable.SetUint64([]byte("LastVoteTerm"), 1000),
		"Set":            s.Stable.Set([]byte("k"), nil),
		"Create":         create,
	} {
		if got, _ := errors.AsType[*storage.Error](err); got != want {
			t.Errorf("%s after the failure = %v, want the first error", operation, err)
		}
	}
	if failed.count.Load() != 1 {
		t.Errorf("OnFailure was called %d times, want 1", failed.count.Load())
	}
}

func TestFailStopAfterReadError(t *testing.T) {
	var failed failures
	f := &faulty{failRead: 3}
	cfg := config(t, t.TempDir())
	cfg.OnFailure = failed.onFailure
	cfg.Wrap = f.wrap
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
	var err error
	for i := uint64(1); err == nil && i < 9; i++ {
		err = s.Logs.GetLog(i, &raft.Log{})
	}
	checkFailStop(t, s, err, &failed)
}

// corruptingBackend is a backend that returns wrong bytes.
type corruptingBackend struct {
	storage.Backend
	change func(index uint64, value []byte) []byte
}

func (m *corruptingBackend) Read(index uint64) ([]byte, error) {
	v, err := m.Backend.Read(index)
	return m.change(index, v), err
}

func TestFailStopAfterCorruptRead(t *testing.T) {
	// Each case changes what the backend returns for entry 5.
	var first []byte // the stored bytes of entry 1
	for name, change := range map[string]func(uint64, []byte) []byte{
		"bit flip": func(_ uint64, v []byte) []byte {
			v[len(v)-1] ^= 4
			return v
		},
		"nothing":     func(uint64, []byte) []byte { return nil },
		"truncated":   func(_ uint64, v []byte) []byte { return v[:7] },
		"wrong entry": func(uint64, []byte) []byte { return first },
	} {
		t.Run(name, func(t *testing.T) {
			var failed failures
			corrupting := false
			cfg := config(t, t.TempDir())
			cfg.OnFailure = failed.onFailure
			cfg.Wrap = func(m storage.Backend) storage.Backend {
				return &corruptingBackend{m, func(index uint64, v []byte) []byte {
					if index == 1 {
						first = v
					}
					if !corrupting {
						return v
					}
					return change(index, v)
				}}
			}
			s := open(t, cfg)
			require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
			require.NoError(t, s.Logs.GetLog(1, &raft.Log{}))
			corrupting = true
			err := s.Logs.GetLog(5, &raft.Log{})
			corrupt, ok := errors.AsType[*storage.CorruptError](err)
			if !ok || corrupt.Index != 5 {
				t.Fatalf("GetLog(5) = %v, want a CorruptError at index 5", err)
			}
			checkFailStop(t, s, err, &failed)
		})
	}
}

// A deletion copies the checksum of the entry at its edge into the metadata record, so it must verify that entry.
func TestFailStopAfterCorruptReadInDeletion(t *testing.T) {
	cfg := config(t, memdir.New(t))
	cfg.OnFailure = func(error) {}
	cfg.Wrap = func(inner storage.Backend) storage.Backend {
		return &corruptingBackend{inner, func(_ uint64, v []byte) []byte { return append(slices.Clone(v), 0) }}
	}
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
	require.ErrorAs(t, s.Logs.DeleteRange(6, 9), new(*storage.CorruptError))
}

// Every call that succeeds concurrently with the failure must be durable.
func TestFailStopWithConcurrentCalls(t *testing.T) {
	var failed failures
	f := &faulty{failWrite: 60}
	dir := t.TempDir()
	cfg := config(t, dir)
	cfg.OnFailure = failed.onFailure
	cfg.Wrap = f.wrap
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLog(entry(1, 1)))
	var acknowledged, term atomic.Uint64
	acknowledged.Store(1)
	var done sync.WaitGroup
	done.Go(func() {
		for i := uint64(2); s.Logs.StoreLog(entry(i, 1)) == nil; i++ {
			acknowledged.Store(i)
		}
	})
	done.Go(func() {
		for i := uint64(1); setTerm(s, i) == nil; i++ {
			term.Store(i)
		}
	})
	for range 3 {
		done.Go(func() {
			for s.Err() == nil {
				if err := s.Logs.GetLog(acknowledged.Load(), &raft.Log{}); err != nil {
					t.Errorf("GetLog(acknowledged entry) = %v, want nil", err)
				}
			}
		})
	}
	done.Wait()
	checkFailStop(t, s, s.Err(), &failed)
	reopened := open(t, config(t, crashCopy(t, dir)))
	checkLog(t, reopened.Logs, entries(1, acknowledged.Load(), 1))
	if got := readVote(t, reopened).current; got != term.Load() {
		t.Errorf("the term is %d, want %d", got, term.Load())
	}
}

// A write that is in progress when another call fails is not acknowledged, and no call returns
// the failure before OnFailure has returned.
func TestFailStopCallsOnFailureFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unblock := make(chan struct{})
		hang := make(chan struct{})
		inner := &slow{}
		f := &faulty{failRead: 1, Backend: inner}
		cfg := config(t, t.TempDir())
		cfg.OnFailure = func(error) { <-unblock }
		cfg.Wrap = func(m storage.Backend) storage.Backend {
			inner.Backend = m
			// The test never gets to this write, so only reads fail.
			f.failWrite = 99
			return f
		}
		s := open(t, cfg)
		require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
		// One write hangs in the backend, while two reads fail and OnFailure blocks.
		inner.hang.Store(&hang)
		returned := make(chan error, 4)
		go func() { returned <- setTerm(s, 7) }()
		synctest.Wait()
		for range 2 {
			// Makes the next read the first again, which is the one that fails.
			f.reads.Store(0)
			go func() { returned <- s.Logs.GetLog(3, &raft.Log{}) }()
			synctest.Wait()
		}
		// These two do not fail themselves: the write completes, and the snapshot begins after the failure.
		close(hang)
		go func() {
			_, err := takeSnapshot(s, 9, 1, 8)
			returned <- err
		}()
		synctest.Wait()
		assert.Zero(t, len(returned), "calls that returned before OnFailure did")
		assert.Error(t, s.Err(), "Err() must not wait for OnFailure")
		close(unblock)
		for range cap(returned) {
			if err := <-returned; err == nil || err != s.Err() {
				t.Errorf("call returned %v, want %v", err, s.Err())
			}
		}
		closeStores(t, s)
	})
}

// bbolt writes a transaction's data pages, and then commits it by writing a meta page. A crash "tears" the transaction:
// some data sectors are written, but not the meta page.
//
// The test tears the transactions of random operations, and reopens the file. It must have the content from either
// before or after the operation.
func TestBoltDiscardsTornTransaction(t *testing.T) {
	dir := memdir.New(t)
	// states has the file before and after the current operation. A deletion takes two transactions, so the hook adds
	// the file in between. Transaction n leads from states[n] to states[n+1].
	var states [][]byte
	s := openWithDeletionHook(t, dir, func() { states = append(states, readBoltFile(t, dir)) })
	before := model{log: entries(1, 30, 1)}
	require.NoError(t, s.Logs.StoreLogs(before.log))
	secondTransactions := 0
	for seed := range uint64(testsize.Pick(60, 12)) {
		r := rand.New(rand.NewPCG(seed, 4))
		states = [][]byte{readBoltFile(t, dir)}
		after, err := before.step(r, s)
		require.NoError(t, err)
		states = append(states, readBoltFile(t, dir))
		crash := crashCopy(t, dir)
		for n := range states[1:] {
			for try := range 6 {
				complete := try == 0 // the other tries tear the transaction
				// An operation takes effect with its first transaction, so only tearing that one undoes it.
				want := &after
				if n == 0 && !complete {
					want = &before
				}
				state := tear(r, states[n], states[n+1], complete)
				require.NoError(t, os.WriteFile(filepath.Join(crash, storage.LogFile), state, 0o600))
				reopened := open(t, config(t, crash))
				if err := want.compare(t, reopened); err != nil {
					t.Errorf("seed %d, transaction %d, try %d: %v", seed, n, try, err)
				}
				closeStores(t, reopened)
			}
			secondTransactions += n
		}
		before = after
	}
	if secondTransactions < testsize.Pick(5, 1) {
		t.Errorf("only %d changes had two transactions", secondTransactions)
	}
}

// tear returns the file after a crash on the way from old to written: a random half of the data sectors are new, and
// the meta pages are old. If complete is set, everything is new.
func tear(r *rand.Rand, old, written []byte, complete bool) []byte {
	const sector = 512
	dataStart := metaPages * pageSize
	state := make([]byte, len(written))
	copy(state, old)
	for at := 0; at < len(written); at += sector {
		if complete || (at >= dataStart && r.IntN(2) == 0) {
			copy(state[at:at+sector], written[at:])
		}
	}
	return state
}

// Writes to a deleted file succeed, but are lost at the next start. The sleeps let the periodic check of the files run.
func TestDeletedLogFileStopsTheStores(t *testing.T) {
	replace := func(path string) error { return errors.Join(os.Remove(path), os.WriteFile(path, nil, 0o600)) }
	empty := func(path string) error { return os.Truncate(path, 0) }
	for name, c := range map[string]struct {
		file   string
		remove func(path string) error
	}{
		"deleted":          {storage.LogFile, os.Remove},
		"replaced":         {storage.LogFile, replace},
		"deleted journal":  {storage.JournalFile, os.Remove},
		"replaced journal": {storage.JournalFile, replace},
		"emptied journal":  {storage.JournalFile, empty},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg := config(t, t.TempDir())
			failures := make(chan error, 1)
			cfg.OnFailure = func(err error) { failures <- err }
			s := open(t, cfg)
			time.Sleep(2 * time.Second)
			require.NoError(t, s.Logs.StoreLog(entry(1, 1)))
			require.NoError(t, c.remove(filepath.Join(cfg.Dir, c.file)))
			time.Sleep(2 * time.Second)
			err := s.Logs.StoreLog(entry(2, 1))
			if _, corrupt := errors.AsType[*storage.CorruptError](err); !corrupt || len(failures) != 1 {
				t.Errorf("StoreLog() to a %s file = %v with %d failures reported, want a CorruptError and 1",
					name, err, len(failures))
			}
		})
	}
}
