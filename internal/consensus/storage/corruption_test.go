package storage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// These tests damage a data directory. Open must reject it, or return exactly the original content if only unused bytes
// were hit. A minimum number of rejections shows that a test has hit bytes in use.
//
// entries(first, last, term) makes log entries, and takeSnapshot(s, index, term, size) stores a snapshot. crashCopy
// copies a directory as a process crash would leave it.

// pageSize is bbolt's page size.
var pageSize = os.Getpagesize()

// The layout of a bbolt file; see pages.go.
const (
	metaPages = 2 // at the start of the file

	// Offsets in the header of a page, which begins with its ID.
	flagsAt = 8
	countAt = 10

	branchFlag = 1
	leafFlag   = 2
)

// corruptionSeeds is the number of random corruptions per test.
func corruptionSeeds() int { return testsize.Pick(1000, 60) }

// original is an intact directory with all kinds of data, and its expected content.
type original struct {
	dir  string
	log  []*raft.Log
	vote vote
}

// newOriginal creates a directory whose log still contains pages of older transactions, because a
// stale page is the hardest corruption to detect.
//
// It ends up with the entries 21 to 89, snapshots at 30 and 50, and a vote for n2 in term 9.
func newOriginal(t *testing.T) *original {
	t.Helper()
	o := &original{dir: t.TempDir(), vote: vote{current: 9, term: 9, candidate: "n2"}}
	s := open(t, boltConfig(t, o.dir))
	require.NoError(t, setTerm(s, 1))
	for i := uint64(1); i <= 80; i += 4 {
		require.NoError(t, s.Logs.StoreLogs(entries(i, i+3, 1)))
		require.NoError(t, castVote(s, i, "n1"))
	}
	big := entry(81, 2)
	big.Data = make([]byte, 20_000)
	require.NoError(t, s.Logs.StoreLog(big))
	for _, index := range []uint64{30, 50} {
		_, err := takeSnapshot(s, index, 1, 3000)
		require.NoError(t, err)
	}
	require.NoError(t, s.Logs.DeleteRange(1, 20))
	require.NoError(t, s.Logs.StoreLogs(entries(82, 90, 2)))
	require.NoError(t, s.Logs.DeleteRange(88, 90))
	require.NoError(t, setTerm(s, 9))
	require.NoError(t, castVote(s, 9, "n2"))
	require.NoError(t, s.Logs.StoreLogs(entries(88, 89, 9)))
	closeStores(t, s)
	o.log = append(entries(21, 80, 1), big)
	o.log = append(append(o.log, entries(82, 87, 2)...), entries(88, 89, 9)...)
	return o
}

// check opens dir. It returns an error unless dir has exactly the original content, or is rejected
// with an error that names the file and the remedy.
func (o *original) check(t *testing.T, dir string) (rejected bool, err error) {
	t.Helper()
	s, err := storage.Open(config(t, dir))
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); ok {
		wrongFile := corrupt.File != filepath.Join(dir, storage.LogFile)
		if wrongFile || corrupt.Location == "" || !strings.Contains(err.Error(), "move the data directory aside") {
			return true, fmt.Errorf("error lacks the file, location or remedy: %w", err)
		}
		return true, nil
	}
	if err != nil {
		return true, fmt.Errorf("got %w, want a CorruptError", err)
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	if got := readVote(t, s); got != o.vote {
		return false, fmt.Errorf("vote = %+v, want %+v", got, o.vote)
	}
	return false, compareLog(s.Logs, o.log)
}

// corruptBolt damages the bbolt file b at random, and returns the result and a description. It usually flips one bit,
// most often near the start of a page.
func corruptBolt(r *rand.Rand, b []byte) ([]byte, string) {
	switch kind := r.IntN(20); {
	case kind == 0:
		n := r.IntN(len(b))
		return b[:n], fmt.Sprintf("truncated at %d", n)
	case kind == 1:
		at := r.IntN(len(b))
		n := min(len(b)-at, 1+r.IntN(8192))
		clear(b[at : at+n])
		return b, fmt.Sprintf("%d zeros at %d", n, at)
	case kind == 2:
		from := r.IntN(len(b) / pageSize)
		to := r.IntN(len(b) / pageSize)
		copy(b[to*pageSize:(to+1)*pageSize], b[from*pageSize:])
		return b, fmt.Sprintf("page %d copied over page %d", from, to)
	case kind == 3: // a meta page
		const usedBytes = 80
		at := r.IntN(metaPages)*pageSize + r.IntN(usedBytes)
		bit := r.IntN(8)
		b[at] ^= 1 << bit
		return b, fmt.Sprintf("bit %d of %d", bit, at)
	case kind < 13: // the beginning of a page: header and elements
		const headerOnly, withElements = 16, 400 // bytes
		page := r.IntN(len(b) / pageSize)
		within := []int{headerOnly, withElements}[r.IntN(2)]
		at := page*pageSize + r.IntN(within)
		bit := r.IntN(8)
		b[at] ^= 1 << bit
		return b, fmt.Sprintf("bit %d of %d", bit, at)
	default:
		at := r.IntN(len(b))
		bit := r.IntN(8)
		b[at] ^= 1 << bit
		return b, fmt.Sprintf("bit %d of %d", bit, at)
	}
}

func TestBoltDetectsRandomCorruption(t *testing.T) {
	o := newOriginal(t)
	intact, err := os.ReadFile(filepath.Join(o.dir, storage.LogFile))
	require.NoError(t, err)
	dir := crashCopy(t, o.dir)
	path := filepath.Join(dir, storage.LogFile)
	rejections := 0
	for seed := range uint64(corruptionSeeds()) {
		corrupt, corruption := corruptBolt(rand.New(rand.NewPCG(seed, 1)), bytes.Clone(intact))
		require.NoError(t, os.WriteFile(path, corrupt, 0o600))
		rejected, err := o.check(t, dir)
		if err != nil {
			t.Errorf("seed %d, %s: %v", seed, corruption, err)
		}
		if rejected {
			rejections++
		}
		report, err := storage.Inspect(dir)
		if err != nil || (report.LogErr != nil) != rejected {
			t.Fatalf("seed %d, %s: Open rejected: %t, but Inspect() = %v, %v", seed, corruption, rejected, report, err)
		}
		o.checkReport(t, report, corruption)
	}
	if rejections < corruptionSeeds()/20 {
		t.Errorf("only %d of %d files were rejected: the corruption misses the pages in use",
			rejections, corruptionSeeds())
	}
	require.NoError(t, os.WriteFile(path, intact, 0o600))
	if rejected, err := o.check(t, dir); rejected || err != nil {
		t.Errorf("Open(intact log): rejected %t, %v; want the original content", rejected, err)
	}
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

// A lost write leaves a stale page in the file. The test saves the file after each of many random operations,
// and then reverts each page of the final file to each older version. Open must reject the file, or return the
// right data if the page was unused.
func TestBoltDetectsLostWrite(t *testing.T) {
	dir := memdir.New(t)
	s := open(t, boltConfig(t, dir))
	m := model{log: entries(1, 60, 1)} // the expected content; m.step applies a random operation
	require.NoError(t, s.Logs.StoreLogs(m.log))
	var states [][]byte
	r := rand.New(rand.NewPCG(5, 5))
	for range testsize.Pick(40, 15) {
		var err error
		m, err = m.step(r, s)
		require.NoError(t, err)
		states = append(states, readBoltFile(t, dir))
	}
	closeStores(t, s)
	last := states[len(states)-1]
	o := original{log: m.log, vote: m.vote}
	rejections := o.checkLostWrites(t, dir, last, states)
	if rejections < len(states)/2 {
		t.Errorf("%d lost writes were detected, want at least one per two steps", rejections)
	}
}

// A new leader replaces the entries of term 1 with those of term 2. If the disk loses that write, a page has the right
// indexes and valid checksums, but the old entries. The test simulates that by copying each old page over the new page
// that begins at the same index.
func TestBoltRejectsEntriesOfPreviousLeader(t *testing.T) {
	for name, n := range map[string]uint64{"in one page of many": 300, "in the only page": 20} {
		dir := t.TempDir()
		path := filepath.Join(dir, storage.LogFile)
		s := open(t, boltConfig(t, dir))
		require.NoError(t, s.Logs.StoreLogs(entries(1, n, 1)))
		earlier, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, s.Logs.DeleteRange(1, n))
		require.NoError(t, s.Logs.StoreLogs(entries(1, n, 2)))
		closeStores(t, s)
		intact, err := os.ReadFile(path)
		require.NoError(t, err)
		o := original{log: entries(1, n, 2)}
		rejections := 0
		// at and from are the offsets of a page in the new file and in the old one.
		for at := metaPages * pageSize; at < len(intact); at += pageSize {
			for from := metaPages * pageSize; from < len(earlier); from += pageSize {
				if !beginAtSameEntry(intact[at:], earlier[from:]) {
					continue
				}
				changed := bytes.Clone(intact)
				copy(changed[at+flagsAt:at+pageSize], earlier[from+flagsAt:]) // all but the page's id
				require.NoError(t, os.WriteFile(path, changed, 0o600))
				rejected, err := o.check(t, dir)
				if err != nil {
					t.Errorf("%s, page %d from %d: %v", name, at/pageSize, from/pageSize, err)
				}
				if rejected {
					rejections++
				}
			}
		}
		if rejections == 0 {
			t.Errorf("%s: no stale page was detected", name)
		}
	}
}

// beginAtSameEntry reports whether two pages both have entries, from the same index on.
func beginAtSameEntry(a, b []byte) bool {
	return isLogPage(a) && isLogPage(b) && bytes.Equal(firstKey(a), firstKey(b))
}

// isLogPage reports whether a page is a leaf page with entries.
func isLogPage(page []byte) bool {
	const indexBytes = 8 // the key of an entry is its index
	return page[flagsAt] == leafFlag && page[countAt] > 1 && len(firstKey(page)) == indexBytes
}

// firstKey returns the first key of a leaf page.
func firstKey(page []byte) []byte {
	const (
		header      = 16 // the first element follows it
		keyOffsetAt = header + 4
		keySizeAt   = header + 8
	)
	position := header + int(binary.NativeEndian.Uint32(page[keyOffsetAt:]))
	size := int(binary.NativeEndian.Uint32(page[keySizeAt:]))
	if position+size > pageSize {
		return nil
	}
	return page[position : position+size]
}

// Branch pages, the inner nodes of bbolt's tree, have no checksum. The test flips one bit at a time in their first 120
// bytes, which begin with the header and the elements.
func TestBoltDetectsBranchPageCorruption(t *testing.T) {
	o := newOriginal(t)
	path := filepath.Join(o.dir, storage.LogFile)
	intact, err := os.ReadFile(path)
	require.NoError(t, err)
	rejections := 0
	for page := metaPages * pageSize; page < len(intact); page += pageSize {
		if intact[page+flagsAt] != branchFlag {
			continue
		}
		for at := page; at < page+120; at += testsize.Pick(1, 4) {
			bit := at % 3
			intact[at] ^= 1 << bit
			require.NoError(t, os.WriteFile(path, intact, 0o600))
			rejected, err := o.check(t, o.dir)
			if err != nil {
				t.Errorf("bit %d of %d, %d in its page: %v", bit, at, at%pageSize, err)
			}
			if rejected {
				rejections++
			}
			intact[at] ^= 1 << bit // undo the flip
		}
	}
	if rejections < testsize.Pick(40, 10) {
		t.Errorf("only %d bit flips were detected", rejections)
	}
}

func TestOpenRejectsInvalidLogFile(t *testing.T) {
	for name, content := range map[string]string{
		"empty": "",
		"short": "x",
		"text":  strings.Repeat("a log, surely\n", 1000),
		"zeros": string(make([]byte, 1<<20)),
	} {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, storage.LogFile), []byte(content), 0o600))
		_, err := storage.Open(config(t, dir))
		if _, ok := errors.AsType[*storage.CorruptError](err); !ok || !strings.Contains(err.Error(), dir) {
			t.Errorf("Open(%s) = %v, want a CorruptError that names the directory", name, err)
		}
		after, err := os.ReadFile(filepath.Join(dir, storage.LogFile))
		if err != nil || string(after) != content {
			t.Errorf("Open(%s) modified the file", name)
		}
	}
	cfg := config(t, t.TempDir())
	cfg.Initialized = true
	_, err := storage.Open(cfg)
	if _, ok := errors.AsType[*storage.CorruptError](err); !ok {
		t.Errorf("Open(missing log) = %v, want a CorruptError", err)
	}
}

// One of the three files of snapshot 50 is damaged; its directory's name begins with its term and index. Snapshot 30
// can take its place, because the log begins at 21.
func TestSnapshotCorruptionFallsBackToPrevious(t *testing.T) {
	o := newOriginal(t)
	names, err := filepath.Glob(filepath.Join(o.dir, "snapshots", "1-50-*", "*"))
	if err != nil || len(names) != 3 {
		t.Fatalf("snapshot files = %v, %v; want 3", names, err)
	}
	for seed := range uint64(corruptionSeeds() / 4) {
		r := rand.New(rand.NewPCG(seed, 2))
		dir := crashCopy(t, o.dir)
		name := names[r.IntN(len(names))]
		path := filepath.Join(dir, strings.TrimPrefix(name, o.dir))
		intact, err := os.ReadFile(path)
		require.NoError(t, err)
		at := r.IntN(len(intact))
		if r.IntN(4) == 0 {
			require.NoError(t, os.Truncate(path, int64(at)))
		} else {
			intact[at] ^= 1 << r.IntN(8)
			require.NoError(t, os.WriteFile(path, intact, 0o600))
		}
		s := open(t, config(t, dir))
		usable, err := s.Snapshots.List()
		require.NoError(t, err)
		if len(usable) != 1 || usable[0].Index != 30 {
			t.Errorf("seed %d, %s at %d: List() = %+v, want only snapshot 30", seed, filepath.Base(path), at, usable)
		}
		if _, _, err := s.Snapshots.Open(filepath.Base(filepath.Dir(path))); err == nil {
			t.Errorf("seed %d, %s at %d: Open succeeded, want an error", seed, filepath.Base(path), at)
		}
		closeStores(t, s)
	}
}

// A crash during the first start can leave an incomplete log.
func TestOpenRecreatesIncompleteLog(t *testing.T) {
	dir := t.TempDir()
	unfinished := filepath.Join(dir, storage.LogFile+".new")
	require.NoError(t, os.WriteFile(unfinished, []byte("half"), 0o600))
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 3, 1)))
	closeStores(t, s)
	require.NoFileExists(t, unfinished)
	checkLog(t, open(t, config(t, dir)).Logs, entries(1, 3, 1))
}

func TestOpenDoesNotReplaceMissingLog(t *testing.T) {
	cfg := config(t, t.TempDir())
	cfg.Initialized = true
	before := tree(t, cfg.Dir)
	if _, err := storage.Open(cfg); !isCorrupt(err) {
		t.Errorf("Open() = %v, want a CorruptError", err)
	}
	checkUnchanged(t, cfg.Dir, before)
}

// The last copy of the state may be in the corrupt directory, and an empty node without a cluster asks for init.
func TestAdviceOnDataLossKeepsTheDirectoryWithoutAQuorum(t *testing.T) {
	for _, err := range []error{&storage.CorruptError{}, &storage.GapError{}} {
		require.ErrorContains(t, err, "if the other nodes have a leader, move")
		require.ErrorContains(t, err, "otherwise keep the directory")
	}
}

// A write of the last entry was lost, and left the entry of an earlier leader. That entry has an intact checksum and
// the right predecessor, so only the metadata record shows that it is stale.
func TestOpenRejectsStaleLastEntry(t *testing.T) {
	s, backend := openObserved(t)
	stale, err := backend.Read(10)
	require.NoError(t, err)
	require.NoError(t, errors.Join(s.Logs.DeleteRange(10, 10), s.Logs.StoreLog(entry(10, 2))))
	lost := storage.LogChange{Put: []storage.Entry{{Index: 10, Value: stale}}, Metadata: backend.metadata}
	require.NoError(t, storage.BypassJournal(backend.Backend).Write(lost))
	_, err = storage.Open(config(t, crashCopy(t, backend.dir)))
	require.ErrorContains(t, err, "last entry does not match")
}
