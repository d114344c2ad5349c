package storage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// These tests cover raft.db, the bbolt file that holds the Raft log. Besides the entries, it has one "metadata record",
// which describes the log. Open uses that record to detect corruption, and to recover from a crash.
//
//	operation               bbolt transactions
//	append                  1. writes the entries and the record
//	delete                  1. writes the record, which lists the entries as "pending"
//	                        2. deletes the pending entries, and writes no record
//	raft-boltdb opens file  1. writes nothing
//
// So a valid file ends with at most one transaction that has written no record. Many tests copy the directory between
// the two transactions of a deletion, as a crash would leave it. They use these helpers:
//
//	crashCopy(t, dir)                   makes such a copy
//	original                            is the expected content of a directory; newOriginal has the entries 21 to 89
//	o.check(t, dir)                     opens dir, and returns whether Open has rejected it as corrupt; its error means
//	                                    wrong content or the wrong kind of rejection, and always fails the test
//	entries(first, last, term)          makes log entries
//	takeSnapshot(s, index, term, size)  stores a snapshot

// openWithDeletionHook opens stores that call do between the two transactions of each deletion.
func openWithDeletionHook(t *testing.T, dir string, do func()) *storage.Stores {
	t.Helper()
	cfg := config(t, dir)
	cfg.Wrap = func(m storage.Backend) storage.Backend {
		storage.BeforeDeletion(m, do)
		return storage.BypassJournal(m)
	}
	return open(t, cfg)
}

func readBoltFile(t *testing.T, dir string) []byte {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(dir, storage.LogFile))
	require.NoError(t, err)
	return content
}

// writeEmptyTransaction opens and closes the file with raft-boltdb alone, which writes no metadata record.
func writeEmptyTransaction(t *testing.T, path string) {
	t.Helper()
	store, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{NoFreelistSync: true}})
	require.NoError(t, err)
	require.NoError(t, store.Close())
}

// deletion is a change that deletes entries, on a log of entries 1 to 400 with a snapshot up to
// 200.
type deletion struct {
	do func(t *testing.T, s *storage.Stores)
	// log has the remaining entries, and next is the index of the next one.
	log  []*raft.Log
	next uint64
}

func deletions() map[string]deletion {
	cut := func(first, last uint64) func(t *testing.T, s *storage.Stores) {
		return func(t *testing.T, s *storage.Stores) { require.NoError(t, s.Logs.DeleteRange(first, last)) }
	}
	return map[string]deletion{
		"prefix": {do: cut(1, 170), log: entries(171, 400, 1), next: 401},
		"one":    {do: cut(1, 1), log: entries(2, 400, 1), next: 401},
		"suffix": {do: cut(250, 400), log: entries(1, 249, 1), next: 250},
		"all":    {do: cut(1, 400), log: nil, next: 201},
		"all, after a snapshot": {
			do: func(t *testing.T, s *storage.Stores) {
				_, err := takeSnapshot(s, 400, 1, 100)
				require.NoError(t, err)
				cut(1, 400)(t, s)
			},
			next: 401,
		},
		"all, before a gap": {
			do: func(t *testing.T, s *storage.Stores) {
				_, err := takeSnapshot(s, 1000, 1, 100)
				require.NoError(t, err)
				require.NoError(t, s.Logs.StoreLogs(entries(1001, 1003, 2)))
			},
			log:  entries(1001, 1003, 2),
			next: 1004,
		},
	}
}

// A deletion takes effect once its first transaction is durable, and the next start completes it.
// Entries written later at the same indexes must survive.
func TestBoltCrashDuringDeletion(t *testing.T) {
	for name, d := range deletions() {
		t.Run(name, func(t *testing.T) {
			dir := memdir.New(t)
			var between []string
			s := openWithDeletionHook(t, dir, func() { between = append(between, crashCopy(t, dir)) })
			require.NoError(t, s.Logs.StoreLogs(entries(1, 400, 1)))
			require.NoError(t, setTerm(s, 5))
			require.NoError(t, castVote(s, 5, "n2"))
			_, err := takeSnapshot(s, 200, 1, 100)
			require.NoError(t, err)
			d.do(t, s)
			o := original{log: d.log, vote: vote{current: 5, term: 5, candidate: "n2"}}
			closeStores(t, s)
			if len(between) != 1 {
				t.Fatalf("deletion hook ran %d times, want 1", len(between))
			}
			crash := between[0]
			last := uint64(0)
			if len(o.log) > 0 {
				last = o.log[len(o.log)-1].Index
			}
			if r := inspect(t, crash); r.LogErr != nil || r.Last != last || r.VoteCandidate != "n2" {
				t.Errorf("Inspect() = %+v, want an intact log with the deletion applied", r)
			}
			o.checkRepeatedCrashes(t, crash, d.next)
		})
	}
}

// checkRepeatedCrashes checks that the crashed directory dir keeps the content of o through further crashes, and then
// accepts entries from index next on.
func (o *original) checkRepeatedCrashes(t *testing.T, dir string, next uint64) {
	t.Helper()
	// Open itself writes: it completes the deletion, and adds a metadata record. The second pass checks the directory
	// that a crash leaves after those writes.
	for range 2 {
		if rejected, err := o.check(t, crashCopy(t, dir)); rejected || err != nil {
			t.Fatalf("Open() after a crash: rejected %t, %v; want the original content", rejected, err)
		}
		s := open(t, config(t, dir))
		checkLog(t, s.Logs, o.log)
		dir = crashCopy(t, dir)
		closeStores(t, s)
	}
	more := entries(next, next+200, 7) // reuses deleted indexes in some cases
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(more))
	closeStores(t, s)
	o.log = append(slices.Clip(o.log), more...)
	if rejected, err := o.check(t, dir); rejected || err != nil {
		t.Errorf("Open() after more writes: rejected %t, %v; want all entries", rejected, err)
	}
}

// raft-boltdb writes a transaction when it opens a file; a crash may come right after.
func TestBoltCrashDuringOpen(t *testing.T) {
	o := newOriginal(t)
	path := filepath.Join(o.dir, storage.LogFile)

	for range 3 { // restarts
		writeEmptyTransaction(t, path)
		if r := inspect(t, o.dir); r.LogErr != nil || r.Last != 89 {
			t.Errorf("Inspect() = %+v, want an intact log up to 89", r)
		}
		if rejected, err := o.check(t, o.dir); rejected || err != nil {
			t.Fatalf("Open(): rejected %t, %v; want the original content", rejected, err)
		}
	}
	// A node never writes two such transactions in a row, so this is corruption.
	writeEmptyTransaction(t, path)
	writeEmptyTransaction(t, path)
	if rejected, err := o.check(t, o.dir); !rejected || err != nil {
		t.Errorf("Open() after two transactions without metadata: rejected %t, %v; want rejection", rejected, err)
	}
}

// Each case adds a transaction without a metadata record, directly with bbolt. It starts from the directory before the
// deletion of entries 1 to 20 (intact), or between its two transactions (between). Open may accept only the transaction
// that deletes exactly the pending entries.
func TestBoltRejectsTransactionWithoutMetadata(t *testing.T) {
	dir := memdir.New(t)
	var between string
	s := openWithDeletionHook(t, dir, func() { between = crashCopy(t, dir) })
	require.NoError(t, s.Logs.StoreLogs(entries(1, 40, 1)))
	_, err := takeSnapshot(s, 30, 1, 100)
	require.NoError(t, err)
	intact := crashCopy(t, dir)
	require.NoError(t, s.Logs.DeleteRange(1, 20))
	closeStores(t, s)
	remove := func(first, last uint64) func(b *bbolt.Bucket) error {
		return func(b *bbolt.Bucket) error {
			for i := first; i <= last; i++ {
				require.NoError(t, b.Delete(binary.BigEndian.AppendUint64(nil, i)))
			}
			return nil
		}
	}
	for name, c := range map[string]struct {
		dir      string
		change   func(b *bbolt.Bucket) error
		rejected bool
	}{
		"pending deletion": {dir: between, change: remove(1, 20), rejected: false},
		"partial deletion": {dir: between, change: remove(1, 19), rejected: true},
		"excess deletion":  {dir: between, change: remove(1, 21), rejected: true},
		"unrelated write": {
			dir:      between,
			change:   func(b *bbolt.Bucket) error { return b.Put([]byte("12345678"), []byte("x")) },
			rejected: true,
		},
		"unrecorded deletion": {dir: intact, change: remove(1, 20), rejected: true},
		"last entry deleted":  {dir: intact, change: remove(40, 40), rejected: true},
		"unrecorded append": {
			dir:      intact,
			change:   func(b *bbolt.Bucket) error { return b.Put(binary.BigEndian.AppendUint64(nil, 41), []byte("x")) },
			rejected: true,
		},
	} {
		o := original{log: entries(21, 40, 1)}
		dir := crashCopy(t, c.dir)
		db, err := bbolt.Open(filepath.Join(dir, storage.LogFile), 0o600, &bbolt.Options{NoFreelistSync: true})
		require.NoError(t, err)
		require.NoError(t, db.Update(func(tx *bbolt.Tx) error { return c.change(tx.Bucket([]byte("logs"))) }))
		require.NoError(t, db.Close())
		if rejected, err := o.check(t, dir); rejected != c.rejected || err != nil {
			t.Errorf("Open(%s): rejected %t, %v; want %t", name, rejected, err, c.rejected)
		}
	}
}

// A write that the disk has lost leaves an old version of a page. Open must then reject the file, unless its content is
// still correct. That must also work if the file ends with either transaction of a deletion.
func TestBoltDetectsLostWriteAfterCrash(t *testing.T) {
	dir := memdir.New(t)
	path := filepath.Join(dir, storage.LogFile)

	// Collect old versions of the pages. states gets a copy of the file after each random operation (m.step), and in
	// the middle of each deletion.
	var states [][]byte
	s := openWithDeletionHook(t, dir, func() { states = append(states, readBoltFile(t, dir)) })
	m := model{log: entries(1, 60, 1)}
	require.NoError(t, s.Logs.StoreLogs(m.log))
	r := rand.New(rand.NewPCG(6, 6))
	for range testsize.Pick(30, 10) {
		var err error
		m, err = m.step(r, s)
		require.NoError(t, err)
		states = append(states, readBoltFile(t, dir))
	}

	// End with a deletion. The hook saves the file between its two transactions as the last state.
	require.NoError(t, s.Logs.DeleteRange(m.last(), m.last()))
	m.log = m.log[:len(m.log)-1]
	deleted := readBoltFile(t, dir)
	closeStores(t, s)
	require.NoError(t, os.WriteFile(path, deleted, 0o600)) // without the transaction of the stop
	writeEmptyTransaction(t, path)
	deletedThenEmpty := readBoltFile(t, dir)

	// Lose writes in the file between the two transactions, and in the file after both.
	o := original{log: m.log, vote: m.vote}
	for name, last := range map[string][]byte{"between": states[len(states)-1], "deleted": deleted} {
		rejections := o.checkLostWrites(t, dir, last, states)
		if rejections < len(states)/2 {
			t.Errorf("%s: only %d lost writes were detected, want at least one per two states", name, rejections)
		}
	}

	// deletedThenEmpty has the right entries, but ends with two transactions without a metadata record. A node never
	// leaves such a file, because it writes a record before it lets raft-boltdb open the file.
	require.NoError(t, os.WriteFile(path, deletedThenEmpty, 0o600))
	if rejected, err := o.check(t, dir); !rejected || err != nil {
		t.Errorf("Open(): rejected %t, %v; want rejection", rejected, err)
	}
}

// checkLostWrites reverts each page of last to its older versions, and returns how many of the
// resulting files Open rejected.
func (o *original) checkLostWrites(t *testing.T, dir string, last []byte, states [][]byte) (rejections int) {
	t.Helper()
	for n, state := range states {
		for at := metaPages * pageSize; at < min(len(state), len(last)); at += pageSize {
			if bytes.Equal(state[at:at+pageSize], last[at:at+pageSize]) {
				continue
			}
			lost := append([]byte{}, last...)
			copy(lost[at:], state[at:at+pageSize])
			require.NoError(t, os.WriteFile(filepath.Join(dir, storage.LogFile), lost, 0o600))
			rejected, err := o.check(t, dir)
			if err != nil {
				t.Errorf("page %d of state %d: %v", at/pageSize, n, err)
			}
			if rejected {
				rejections++
			}
		}
	}
	return rejections
}

// A failure between the two transactions stops all writes, but the deletion has taken effect.
func TestBoltFailureDuringDeletion(t *testing.T) {
	dir := t.TempDir()
	var failed failures
	var backend storage.Backend
	cfg := config(t, dir)
	cfg.OnFailure = failed.onFailure
	cfg.Wrap = func(m storage.Backend) storage.Backend {
		backend = m
		storage.BeforeDeletion(m, func() { panic("invalid page 7") })
		return m
	}
	s, err := storage.Open(cfg)
	require.NoError(t, err)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
	err = s.Logs.DeleteRange(7, 9)
	checkFailStop(t, s, err, &failed)
	checkLog(t, open(t, config(t, crashCopy(t, dir))).Logs, entries(1, 6, 1))
	if s.Close() == nil {
		t.Error("Close() after a panic succeeded, want an error")
	}
	require.NoError(t, backend.Close())
}

// raft-boltdb deletes with a cursor, which skipped entries in some versions of bbolt.
func TestBoltLargeDeletions(t *testing.T) {
	o := original{dir: memdir.New(t)}
	first := uint64(1)
	last := uint64(3000)
	s := open(t, config(t, o.dir))
	require.NoError(t, s.Logs.StoreLogs(entries(first, last, 1)))
	r := rand.New(rand.NewPCG(7, 7))
	for range testsize.Pick(12, 1) {
		first += 1 + r.Uint64N(200)
		_, err := takeSnapshot(s, first-1, 1, 10)
		require.NoError(t, err)
		require.NoError(t, s.Logs.DeleteRange(0, first-1))
		closeStores(t, s)
		s = open(t, config(t, o.dir))
		checkLog(t, s.Logs, entries(first, last, 1))
		low := last - 1 - r.Uint64N(30)
		require.NoError(t, s.Logs.DeleteRange(low, last))
		last = low - 1
		closeStores(t, s)
		s = open(t, config(t, o.dir))
		checkLog(t, s.Logs, entries(first, last, 1))
	}
}

// A change can both delete and write entries. Its "leftover" is the entries that it deletes and does not overwrite.
// They become the pending entries of the metadata record, so a change is rejected unless they are a single range.
func TestLogChangeLeftover(t *testing.T) {
	span := func(first, last uint64) storage.Range { return storage.Range{First: first, Last: last} }
	put := func(first, last uint64) []storage.Entry {
		var all []storage.Entry
		for i := first; i <= last; i++ {
			all = append(all, storage.Entry{Index: i})
		}
		return all
	}
	for _, c := range []struct {
		deleted, written, want storage.Range
		rejected               bool
	}{
		{want: storage.Range{}},
		{written: span(5, 6)},
		{deleted: span(5, 9), want: span(5, 9)},
		{deleted: span(5, 9), written: span(20, 21), want: span(5, 9)},
		{deleted: span(5, 9), written: span(1, 4), want: span(5, 9)},
		{deleted: span(5, 9), written: span(5, 6), want: span(7, 9)},
		{deleted: span(5, 9), written: span(8, 12), want: span(5, 7)},
		{deleted: span(5, 9), written: span(5, 9)},
		{deleted: span(5, 9), written: span(4, 10)},
		{deleted: span(5, 9), written: span(6, 7), rejected: true},
	} {
		change := storage.LogChange{Delete: c.deleted}
		if c.written.First > 0 {
			change.Put = put(c.written.First, c.written.Last)
		}
		got, err := storage.LeftoverOf(change)
		if got != c.want || (err != nil) != c.rejected {
			t.Errorf("LeftoverOf(delete %v, put %v) = %v, %v; want %v", c.deleted, c.written, got, err, c.want)
		}
	}
}

func TestBoltEncodingIsDeterministic(t *testing.T) {
	var stored [2]map[string]string
	for i := range stored {
		dir := t.TempDir()
		s := open(t, config(t, dir))
		require.NoError(t, s.Logs.StoreLogs(entries(1, 50, 1)))
		closeStores(t, s)
		stored[i] = map[string]string{}
		db, err := bbolt.Open(filepath.Join(dir, storage.LogFile), 0o600, &bbolt.Options{ReadOnly: true})
		require.NoError(t, err)
		require.NoError(t, db.View(func(tx *bbolt.Tx) error {
			return tx.Bucket([]byte("logs")).ForEach(func(k, v []byte) error {
				stored[i][string(k)] = string(v)
				return nil
			})
		}))
		require.NoError(t, db.Close())
	}
	if len(stored[0]) != 51 || !maps.Equal(stored[0], stored[1]) { // the entries and the metadata record
		t.Errorf("logs have %d and %d values, want 51 identical ones", len(stored[0]), len(stored[1]))
	}
}

// A value that raft-boltdb cannot decode is corruption, not an I/O error.
func TestBoltReportsUndecodableValueAsCorrupt(t *testing.T) {
	var failed failures
	cfg := config(t, t.TempDir())
	cfg.OnFailure = failed.onFailure
	cfg.Wrap = func(m storage.Backend) storage.Backend {
		storage.Undecodable(m)
		return storage.BypassJournal(m)
	}
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
	err := s.Logs.GetLog(5, &raft.Log{})
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); !ok || corrupt.Index != 5 {
		t.Errorf("GetLog(5) = %v, want a CorruptError at index 5", err)
	}
}

func TestBoltAppendDoesNotRewriteOldEntries(t *testing.T) {
	for name, size := range map[string]int{"small": 20, "large": 512 << 10} {
		t.Run(name, func(t *testing.T) {
			var backend storage.Backend
			cfg := config(t, memdir.New(t))
			cfg.Wrap = func(m storage.Backend) storage.Backend {
				backend = m
				return storage.BypassJournal(m)
			}
			s := open(t, cfg)
			old := entries(1, 600, 1)
			for _, log := range old[:3] {
				log.Data = make([]byte, size)
			}
			require.NoError(t, s.Logs.StoreLogs(old))
			before := storage.PageBytesWritten(backend)
			for _, log := range entries(601, 700, 1) {
				require.NoError(t, s.Logs.StoreLog(log))
			}
			pages := (storage.PageBytesWritten(backend) - before) / int64(pageSize)
			t.Logf("100 appends wrote %d pages", pages)
			// Each writes the bucket list, a branch and a leaf. A few also split the leaf.
			require.InDelta(t, 300, pages, 20)
		})
	}
}

func TestBoltReportsMissingMetadata(t *testing.T) {
	o := newOriginal(t)
	db, err := bbolt.Open(filepath.Join(o.dir, storage.LogFile), 0o600, &bbolt.Options{NoFreelistSync: true})
	require.NoError(t, err)
	require.NoError(t, db.Update(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte("logs")).Delete(binary.BigEndian.AppendUint64(nil, math.MaxUint64))
	}))
	require.NoError(t, db.Close())
	require.ErrorContains(t, inspect(t, o.dir).LogErr, "record is missing")
}

func TestBoltRejectsEntryAtMetadataIndex(t *testing.T) {
	cfg := config(t, memdir.New(t))
	cfg.OnFailure = func(error) {}
	s := open(t, cfg)
	_, err := takeSnapshot(s, math.MaxUint64-1, 1, 10)
	require.NoError(t, err)
	require.ErrorContains(t, s.Logs.StoreLog(entry(math.MaxUint64, 1)), "reserved")
}
