package storage_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// A WAL consists of segments (*.seg), which hold records in blocks of 512 bytes, and a marker file ("mark"), which
// names a record that is certainly durable. Two helpers are in corruption_test.go:
//
//	newOriginal  creates a log with the entries 21 to 89, written mostly four at a time, and a vote in term 9
//	o.check      opens a directory; its error is nil if Open returns the original content or reports the corruption

// The tests run in a subtest named "wal", because [config] takes the kind of log from the test's name.

// walFiles returns the files of the WAL in dir, by name.
func walFiles(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	names, err := storage.LogFiles(dir)
	require.NoError(t, err)
	for _, name := range names {
		content, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		files[name] = content
	}
	return files
}

// writeWALFiles replaces the files of the log in dir.
func writeWALFiles(t *testing.T, dir string, files map[string][]byte) {
	t.Helper()
	require.NoError(t, os.RemoveAll(filepath.Join(dir, storage.WALDir)))
	require.NoError(t, os.Mkdir(filepath.Join(dir, storage.WALDir), 0o700))
	for name, content := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
}

// corruptWAL damages one of files at random, and returns a description of the damage.
func corruptWAL(r *rand.Rand, files map[string][]byte) string {
	names := slices.Sorted(maps.Keys(files))
	name := names[r.IntN(len(names))]
	b := bytes.Clone(files[name])
	files[name] = b
	at := r.IntN(len(b))
	// A segment ends with unused zeros. Three times out of four, aim at the part before them.
	if used := bytes.LastIndexFunc(b, func(c rune) bool { return c != 0 }); r.IntN(4) > 0 {
		at = r.IntN(used + 1)
	}
	const block = 512
	switch kind := r.IntN(12); kind {
	case 0:
		files[name] = b[:at]
		return fmt.Sprintf("%s truncated at %d", name, at)
	case 1:
		n := min(len(b)-at, 1+r.IntN(8192))
		clear(b[at : at+n])
		return fmt.Sprintf("%d zeros at %d of %s", n, at, name)
	case 2:
		other := files[names[r.IntN(len(names))]]
		from := r.IntN(len(other)/block) * block
		copy(b[at/block*block:], other[from:from+block])
		return fmt.Sprintf("misplaced block at %d of %s", at, name)
	case 3:
		delete(files, name)
		return "without " + name
	default:
		bit := r.IntN(8)
		b[at] ^= 1 << bit
		return fmt.Sprintf("bit %d of %d of %s", bit, at, name)
	}
}

// Open must reject a damaged log or return its original content, and Inspect must agree with Open. Not every seed is
// rejected, because some damage is harmless, such as zeros written over zeros.
func TestWALDetectsRandomCorruption(t *testing.T) {
	t.Run(string(storage.LogWAL), func(t *testing.T) {
		o := newOriginal(t)
		intact := walFiles(t, o.dir)
		dir := memdir.New(t)
		require.NoError(t, os.CopyFS(filepath.Join(dir, "copy"), os.DirFS(o.dir)))
		dir = filepath.Join(dir, "copy")
		rejections := 0
		for seed := range uint64(corruptionSeeds() / 2) {
			files := maps.Clone(intact)
			corruption := corruptWAL(rand.New(rand.NewPCG(seed, 1)), files)
			writeWALFiles(t, dir, files)
			report, err := storage.Inspect(dir)
			require.NoError(t, err)
			rejected, err := o.check(t, dir)
			if err != nil {
				t.Errorf("seed %d, %s: %v", seed, corruption, err)
			}
			if rejected {
				rejections++
			}
			if (report.LogErr != nil) != rejected {
				t.Errorf("seed %d, %s: Open rejected: %t, but Inspect reported %v",
					seed, corruption, rejected, report.LogErr)
			}
			o.checkReport(t, report, corruption)
		}
		if rejections < corruptionSeeds()/2*9/10 {
			t.Errorf("%d of %d corruptions were detected, want at least 90%%", rejections, corruptionSeeds()/2)
		}
		writeWALFiles(t, dir, intact)
		if rejected, err := o.check(t, dir); rejected || err != nil {
			t.Errorf("Open(intact log): rejected %t, %v; want the original content", rejected, err)
		}
	})
}

// checkReport fails the test if the report on a corrupt log is wrong.
func (o *original) checkReport(t *testing.T, r *storage.Report, corruption string) {
	t.Helper()
	// If the metadata record was unreadable, the report claims nothing.
	if r.Term == 0 && r.Last == 0 && r.Verified == 0 {
		return
	}
	first := o.log[0].Index
	last := o.log[len(o.log)-1].Index
	assert.Equal(t, o.vote, vote{current: r.Term, term: r.VoteTerm, candidate: r.VoteCandidate}, corruption)
	assert.Equal(t, first, r.First, corruption)
	assert.Equal(t, last, r.Last, corruption)
	if r.Verified > 0 && r.VerifiedTerm != o.log[r.Verified-first].Term {
		t.Errorf("%s: entry %d is reported with term %d", corruption, r.Verified, r.VerifiedTerm)
	}
}

func TestInspectNamesTheFirstCorruptWALEntry(t *testing.T) {
	t.Run(string(storage.LogWAL), func(t *testing.T) {
		o := newOriginal(t)
		files := walFiles(t, o.dir)
		modified := false
		for name, content := range files {
			if at := bytes.Index(content, []byte("entry 45 of ter")); at >= 0 {
				content[at] = 'E'
				require.NoError(t, os.WriteFile(filepath.Join(o.dir, name), content, 0o600))
				modified = true
			}
		}
		r := inspect(t, o.dir)
		require.True(t, modified, "entry 45 was found")
		var corrupt *storage.CorruptError
		require.ErrorAs(t, r.LogErr, &corrupt)
		assert.EqualValues(t, 45, corrupt.Index) // the record has entries 45 to 48
		assert.Contains(t, corrupt.File, ".seg")
		assert.EqualValues(t, 44, r.Verified)
		assert.EqualValues(t, 89, r.Last)
		assert.EqualValues(t, 9, r.Term)

		require.NoError(t, os.RemoveAll(filepath.Join(o.dir, storage.WALDir, "mark")))
		r = inspect(t, o.dir)
		if r.LogErr == nil || !strings.Contains(r.LogErr.Error(), "mark") || r.Term != 0 {
			t.Errorf("Inspect() without a marker = %+v, want an error that names it", r)
		}
	})
}

// After a crash, any subset of the blocks of a write can be on the disk. Each round applies one random operation, and
// mixes the files from before and after it. The reopened log must have all of the operation or none of it.
//
// A model is the expected content of the log. Its step method applies the operation, and returns the new model.
func TestWALDiscardsTornRecord(t *testing.T) {
	t.Run(string(storage.LogWAL), func(t *testing.T) {
		dir := memdir.New(t)
		s := open(t, config(t, dir))
		before := model{log: entries(1, 30, 1)}
		require.NoError(t, s.Logs.StoreLogs(before.log))
		for seed := range uint64(testsize.Pick(40, 8)) {
			r := rand.New(rand.NewPCG(seed, 4))
			crash := crashCopy(t, dir)
			old := walFiles(t, crash)
			after, err := before.step(r, s)
			require.NoError(t, err)
			crash = crashCopy(t, dir)
			written := walFiles(t, crash)
			for try := range 6 {
				// Try 0 keeps the whole write. The others keep random blocks of it, which can happen to be all
				// of them.
				want := &after
				state := written
				if try > 0 {
					want = &before
					state = tearFiles(r, old, written)
				}
				writeWALFiles(t, crash, state)
				reopened, err := storage.Open(config(t, crash))
				require.NoError(t, err)
				if err := want.compare(t, reopened); err != nil && after.compare(t, reopened) != nil {
					t.Errorf("seed %d, try %d: %v", seed, try, err)
				}
				closeStores(t, reopened)
			}
			before = after
		}
	})
}

// tearFiles returns the files of a WAL after a crash in the write that leads from old to written.
func tearFiles(r *rand.Rand, old, written map[string][]byte) map[string][]byte {
	torn := maps.Clone(written)
	for name, content := range written {
		if old[name] != nil {
			torn[name] = tearRecord(r, old[name], content)
		}
		if filepath.Base(name) == "mark" {
			torn[name] = old[name] // the marker is written only after the record is durable
		}
	}
	return torn
}

// tearRecord returns old with some of the blocks of written.
func tearRecord(r *rand.Rand, old, written []byte) []byte {
	const block = 512
	state := bytes.Clone(old)
	for at := 0; at < len(written); at += block {
		if r.IntN(2) == 0 {
			copy(state[at:at+block], written[at:])
		}
	}
	return state
}

// Thirty entries of 60 kB fill several segments. Once all but the last entry are deleted, the early segments must
// disappear, while that entry and the vote survive.
func TestWALRemovesTruncatedSegments(t *testing.T) {
	t.Run(string(storage.LogWAL), func(t *testing.T) {
		dir := t.TempDir()
		cfg := config(t, dir)
		s := open(t, cfg)
		big := make([]byte, 60_000)
		for i := uint64(1); i <= 30; i++ {
			e := entry(i, 1)
			e.Data = big
			require.NoError(t, s.Logs.StoreLog(e))
		}
		_, err := takeSnapshot(s, 29, 1, 8)
		require.NoError(t, err)
		require.NoError(t, s.Logs.DeleteRange(1, 29))
		require.NoError(t, castVote(s, 4, "n3"))
		polltest.Eventually(t, time.Minute, "the files to be removed", func() bool {
			_, err := os.Stat(filepath.Join(dir, storage.WALDir, "00000002.seg"))
			return err != nil
		})
		if left := gaugeValue(t, cfg, "leasenode_log_bytes"); left < 60_000 {
			t.Errorf("leasenode_log_bytes = %v, want at least 60000", left)
		}
		closeStores(t, s)
		reopened := open(t, config(t, dir))
		if first, err := reopened.Logs.FirstIndex(); first != 30 || err != nil {
			t.Errorf("FirstIndex() = %d, %v; want 30", first, err)
		}
		if got := readVote(t, reopened); got.candidate != "n3" {
			t.Errorf("vote = %+v, want candidate n3", got)
		}
	})
}

func TestWALVerifiesLongLog(t *testing.T) {
	t.Run(string(storage.LogWAL), func(t *testing.T) {
		dir := t.TempDir()
		n := testsize.Pick[uint64](20_000, 5000)
		s := open(t, config(t, dir))
		require.NoError(t, s.Logs.StoreLogs(entries(1, n, 1)))
		closeStores(t, s)
		began := time.Now()
		s = open(t, config(t, dir))
		t.Logf("%d entries were verified in %v", n, time.Since(began))
		checkLog(t, s.Logs, entries(1, n, 1))
	})
}

// Someone who copies a log that is in use must copy the marker first. A marker that is copied later could name a record
// that the copied segments lack.
func TestLogFilesListsMarkerFirst(t *testing.T) {
	cfg := config(t, t.TempDir())
	cfg.Log = storage.LogWAL
	open(t, cfg)
	names, err := storage.LogFiles(cfg.Dir)
	if err != nil || len(names) < 2 || filepath.Base(names[0]) != wal.MarkerName {
		t.Errorf("LogFiles() = %q, %v; want the marker first", names, err)
	}
}
