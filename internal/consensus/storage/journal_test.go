package storage_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// crashedWithJournal returns the directory of a crashed node whose entries 6 to 9 and vote are only in the journal, and
// that journal as it was before entry 5.
func crashedWithJournal(t *testing.T) (dir string, older []byte) {
	dir = memdir.New(t)
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 4, 1)))
	older, err := os.ReadFile(filepath.Join(dir, storage.JournalFile))
	require.NoError(t, err)
	require.NoError(t, s.Logs.StoreLogs(entries(5, 6, 1)))
	require.NoError(t, s.Logs.DeleteRange(6, 6))
	require.NoError(t, s.Logs.StoreLogs(entries(6, 9, 1)))
	require.NoError(t, castVote(s, 3, "n2"))
	return crashCopy(t, dir), older
}

func TestInspectReadsTheJournal(t *testing.T) {
	dir, _ := crashedWithJournal(t)
	before := tree(t, dir)
	r := inspect(t, dir)
	require.NoError(t, r.LogErr)
	require.Equal(t, []any{uint64(9), uint64(9), "n2"}, []any{r.Last, r.Verified, r.VoteCandidate})
	checkUnchanged(t, dir, before)
}

func TestOpenRejectsADamagedJournalAfterACrash(t *testing.T) {
	crashed, older := crashedWithJournal(t)
	other, _ := crashedWithJournal(t)
	for name, damage := range map[string]func(path string) error{
		"deleted":   os.Remove,
		"truncated": func(path string) error { return os.Truncate(path, testJournalBytes/2) },
		"extended":  func(path string) error { return os.Truncate(path, 2*testJournalBytes) },
		"older":     func(path string) error { return os.WriteFile(path, older, 0o600) },
		"foreign":   func(path string) error { return os.Rename(filepath.Join(other, storage.JournalFile), path) },
	} {
		dir := crashCopy(t, crashed)
		path := filepath.Join(dir, storage.JournalFile)
		require.NoError(t, damage(path))
		before := tree(t, dir)
		_, err := storage.Open(config(t, dir))
		corrupt, ok := errors.AsType[*storage.CorruptError](err)
		require.True(t, ok, "%s: %v", name, err)
		require.Equal(t, path, corrupt.File, name)
		r := inspect(t, dir)
		require.EqualError(t, r.LogErr, corrupt.Error(), name)
		require.False(t, r.VoteKnown(), "the vote in raft.db is outdated")
		checkUnchanged(t, dir, before)
	}
}

func TestOpenRepairsAnUnusedSectorAfterACrash(t *testing.T) {
	dir, _ := crashedWithJournal(t)
	path := filepath.Join(dir, storage.JournalFile)
	intact, err := os.ReadFile(path)
	require.NoError(t, err)
	damaged := bytes.Clone(intact)
	damaged[len(damaged)-100] ^= 1
	require.NoError(t, os.WriteFile(path, damaged, 0o600))

	before := tree(t, dir)
	require.NoError(t, inspect(t, dir).LogErr)
	checkUnchanged(t, dir, before)

	var logged logtest.Buffer
	cfg := config(t, dir)
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &logged})
	s := open(t, cfg)
	checkLog(t, s.Logs, entries(1, 9, 1))
	require.Equal(t, "n2", readVote(t, s).candidate)
	require.Contains(t, logged.String(), "repairing corrupt sectors")
	repaired, err := os.ReadFile(path)
	require.NoError(t, err)
	require.True(t, bytes.Equal(intact, repaired), "the journal was not repaired")
}

// An older binary may have used raft.db since the stop, so nothing in the journal may count.
func TestJournalIsNotNeededAfterAStop(t *testing.T) {
	dir, older := crashedWithJournal(t)
	closeStores(t, open(t, config(t, dir)))
	path := filepath.Join(dir, storage.JournalFile)
	for name, journal := range map[string][]byte{
		"older": older, "corrupt": make([]byte, testJournalBytes), "short": {1}, "long": append(older, older...),
	} {
		require.NoError(t, os.WriteFile(path, journal, 0o600))
		s := open(t, config(t, dir))
		checkLog(t, s.Logs, entries(1, 9, 1))
		require.NoError(t, setTerm(s, 7))
		recovered := open(t, config(t, crashCopy(t, dir)))
		checkLog(t, recovered.Logs, entries(1, 9, 1))
		require.Equal(t, vote{7, 3, "n2"}, readVote(t, recovered), name)
		closeStores(t, s)
	}

	kept, err := os.ReadFile(path)
	require.NoError(t, err)
	closeStores(t, open(t, config(t, dir)))
	after, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, kept, after, "a valid journal is not written again")
}

// The default journal wraps around several times, and the writes outrun the moves.
func TestJournalServesReadsWhileItMoves(t *testing.T) {
	const last = 600
	large := func(index uint64) *raft.Log {
		e := entry(index, 1)
		e.Extensions = make([]byte, 20_000)
		return e
	}
	cfg := config(t, memdir.New(t))
	cfg.JournalBytes = 0
	s := open(t, cfg)
	var reader sync.WaitGroup
	reader.Go(func() {
		for newest := uint64(0); newest < last && s.Err() == nil && !t.Failed(); {
			newest, _ = s.Logs.LastIndex()
			for index := newest; index > 0 && index+100 > newest; index -= min(index, 7) {
				var got raft.Log
				assert.NoError(t, s.Logs.GetLog(index, &got))
				assert.True(t, sameEntry(&got, large(index)))
			}
		}
	})
	var want []*raft.Log
	for index := uint64(1); index <= last; index++ {
		want = append(want, large(index))
		assert.NoError(t, s.Logs.StoreLog(large(index)))
	}
	reader.Wait()
	closeStores(t, s)
	checkLog(t, open(t, cfg).Logs, want)
}

type faultyMove struct {
	storage.Backend
	move func() error
}

func (f faultyMove) Move() error { return f.move() }

// Nothing is written after the move has begun, so no later write can be what notices its fault.
func TestFaultOfAMoveStopsTheNode(t *testing.T) {
	for _, hangs := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			stopped := make(chan error, 1)
			resume := make(chan struct{})
			cfg := config(t, memdir.New(t))
			cfg.OnFailure = func(err error) { stopped <- err }
			cfg.OnHang = cfg.OnFailure
			cfg.Wrap = func(m storage.Backend) storage.Backend {
				return faultyMove{m, func() error {
					if hangs {
						<-resume
						return nil
					}
					return errors.New("input/output error")
				}}
			}
			s := open(t, cfg)
			defer close(resume)
			for term := range uint64(testJournalBytes / 4 / 4096) {
				synctest.Wait()
				require.Empty(t, stopped)
				require.NoError(t, setTerm(s, term))
			}
			time.Sleep(2 * time.Minute)
			require.Len(t, stopped, 1)
			require.ErrorContains(t, <-stopped, "move")
		})
	}
}

func TestMoveThatFailsDuringCloseIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := config(t, memdir.New(t))
		cfg.OnFailure = func(error) {}
		cfg.Wrap = func(m storage.Backend) storage.Backend {
			return faultyMove{m, func() error {
				time.Sleep(time.Second)
				return errors.New("input/output error")
			}}
		}
		s := open(t, cfg)
		for term := range uint64(testJournalBytes / 4 / 4096) {
			require.NoError(t, setTerm(s, term))
		}
		synctest.Wait()
		require.Error(t, errors.Join(s.Close(), s.Err()))
	})
}

// A move needs space, and a vote does not.
func TestFullDiskPostponesMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := config(t, memdir.New(t))
		cfg.Free = func(string) (uint64, error) { return 0, nil }
		cfg.Wrap = func(m storage.Backend) storage.Backend {
			return faultyMove{m, func() error { return syscall.ENOSPC }}
		}
		s := open(t, cfg)
		for term := range uint64(testJournalBytes / 2 / 4096) {
			synctest.Wait()
			require.NoError(t, setTerm(s, term))
		}
	})
}

func TestFirstStartWithAJournalWaitsForItsSpace(t *testing.T) {
	cfg := config(t, memdir.New(t))
	closeStores(t, open(t, cfg))
	cfg.Free = func(string) (uint64, error) { return 1 << 20, nil }
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, storage.WaitForSpace(canceled, cfg))
	path := filepath.Join(cfg.Dir, storage.JournalFile)
	require.NoError(t, os.Truncate(path, 4096))
	require.ErrorIs(t, storage.WaitForSpace(canceled, cfg), context.Canceled)
	require.NoError(t, os.Remove(path))
	require.ErrorIs(t, storage.WaitForSpace(canceled, cfg), context.Canceled)
}
