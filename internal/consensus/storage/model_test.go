package storage_test

import (
	"bytes"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// The test applies a random sequence of operations both to the real stores, s, and to an in-memory model, m. They must
// match after each operation, even a restart or a crash.
//
// m.covered is the index of the newest snapshot. Like raft, the test deletes a prefix of the log only up to that index,
// and a suffix only after it.
func TestStoresMatchModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		dir := memdir.New(t)
		var copying sync.Mutex
		reopen := func() *storage.Stores {
			cfg := config(t, dir)
			cfg.Wrap = func(m storage.Backend) storage.Backend {
				return faultyMove{m, func() error {
					copying.Lock()
					defer copying.Unlock()
					return m.Move()
				}}
			}
			s, err := storage.Open(cfg)
			require.NoError(rt, err)
			return s
		}
		s := reopen()
		m := model{}
		var last uint64 // the index of the last entry, even if only a snapshot still has it
		defer func() { closeStores(t, s) }()
		// The indexes and terms begin just below a power of two.
		last = rapid.SampledFrom([]uint64{0, 1<<32 - 20, 1<<53 - 20}).Draw(rt, "first snapshot")
		if last > 0 {
			m.covered, m.vote.current = last, last+18
			require.NoError(rt, setTerm(s, m.vote.current))
			_, err := takeSnapshot(s, last, m.vote.current, 100)
			require.NoError(rt, err)
		}
		crash := func(*rapid.T) {
			copying.Lock()
			crashDir := crashCopy(t, dir)
			copying.Unlock()
			closeStores(t, s)
			require.NoError(rt, os.RemoveAll(dir))
			require.NoError(rt, os.CopyFS(dir, os.DirFS(crashDir)))
			s = reopen()
		}
		rt.Repeat(map[string]func(*rapid.T){
			"append": func(rt *rapid.T) {
				n := rapid.Uint64Range(1, 40).Draw(rt, "entries")
				size := rapid.IntRange(0, 30_000).Draw(rt, "bytes")
				edge := rapid.SampledFrom([]string{"", "", "", "", "", "count", "length", "journal"}).Draw(rt, "edge")
				switch edge {
				case "count": // exceeds 8 bits
					n += 250
				case "length": // exceeds 16 bits
					size += 1 << 16
				case "journal": // around the largest write that the journal takes
					size = testJournalBytes/4 - size/2
				}
				more := entries(last+1, last+n, m.vote.current)
				more[0].Data = bytes.Repeat([]byte{byte(last) | 1}, size)
				require.NoError(rt, s.Logs.StoreLogs(more))
				m.log = append(slices.Clip(m.log), more...)
				last = last + n
				if edge != "" { // so that the write is read from the journal
					crash(rt)
				}
			},
			"vote": func(rt *rapid.T) {
				m.vote.current++
				m.vote.term = m.vote.current
				m.vote.candidate = rapid.StringN(1, 9, -1).Draw(rt, "candidate")
				require.NoError(rt, setTerm(s, m.vote.current))
				require.NoError(rt, castVote(s, m.vote.term, m.vote.candidate))
			},
			"truncate suffix": func(rt *rapid.T) {
				if len(m.log) == 0 || last <= m.covered {
					return
				}
				low := rapid.Uint64Range(max(m.covered+1, m.log[0].Index), last).Draw(rt, "low")
				require.NoError(rt, s.Logs.DeleteRange(low, last))
				m.log = m.log[:low-m.log[0].Index]
				last = low - 1
			},
			"truncate prefix": func(rt *rapid.T) {
				if len(m.log) == 0 {
					return
				}
				high := rapid.Uint64Range(m.log[0].Index, last).Draw(rt, "high")
				if high > m.covered {
					_, err := takeSnapshot(s, high, m.vote.current, 100)
					require.NoError(rt, err)
					m.covered = high
				}
				require.NoError(rt, s.Logs.DeleteRange(0, high))
				m.log = m.log[high-m.log[0].Index+1:]
			},
			"stop": func(*rapid.T) {
				closeStores(t, s)
				s = reopen()
			},
			"crash": crash,
			"": func(rt *rapid.T) { // rapid runs this check after every action
				require.NoError(rt, m.compare(t, s))
				if err := s.Logs.GetLog(last+1, &raft.Log{}); err == nil {
					rt.Fatal("GetLog(last+1) succeeded, want an error")
				}
			},
		})
	})
}
