package storage_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// A data directory has one of two kinds of log, bolt or WAL. forEachKind runs a test on both, and kindOf(t) is the one
// under test. newOriginal creates a directory with some entries, and tree returns the content of its files.

// otherKind returns the log kind that is not under test.
func otherKind(t *testing.T) storage.LogKind {
	if kindOf(t) == storage.LogWAL {
		return storage.LogBolt
	}
	return storage.LogWAL
}

// checkUnchanged fails the test if dir differs from an earlier result of tree.
func checkUnchanged(t *testing.T, dir string, want map[string]string) {
	t.Helper()
	got := tree(t, dir)
	if len(got) != len(want) {
		t.Errorf("file count changed from %d to %d", len(want), len(got))
	}
	for path, content := range want {
		if got[path] != content {
			t.Errorf("%s was changed", path)
		}
	}
}

func isCorrupt(err error) bool {
	_, ok := errors.AsType[*storage.CorruptError](err)
	return ok
}

func TestOpenRejectsLogKindMismatch(t *testing.T) { forEachKind(t, testOpenRejectsLogKindMismatch) }

func testOpenRejectsLogKindMismatch(t *testing.T) {
	o := newOriginal(t)
	want := tree(t, o.dir)
	cfg := config(t, o.dir)
	cfg.Log = otherKind(t)
	cfg.Initialized = true
	_, err := storage.Open(cfg)
	var rejected *storage.KindError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, kindOf(t), rejected.Kind)
	require.Equal(t, otherKind(t), rejected.Wanted)
	require.Equal(t, o.dir, filepath.Dir(rejected.Path))
	require.ErrorContains(t, err, "use --log-store "+string(kindOf(t)))
	checkUnchanged(t, o.dir, want)
	for _, wanted := range []storage.LogKind{"", kindOf(t)} {
		cfg := config(t, o.dir)
		cfg.Log = wanted
		cfg.Initialized = true
		s := open(t, cfg)
		checkLog(t, s.Logs, o.log)
		closeStores(t, s)
	}
}

func TestOpenRejectsTwoLogs(t *testing.T) { forEachKind(t, testOpenRejectsTwoLogs) }

func testOpenRejectsTwoLogs(t *testing.T) {
	o := newOriginal(t)
	other := config(t, t.TempDir())
	other.Log = otherKind(t)
	closeStores(t, open(t, other))
	path, _, err := storage.FindLog(other.Dir)
	require.NoError(t, err)
	require.NoError(t, os.Rename(path, filepath.Join(o.dir, filepath.Base(path))))
	want := tree(t, o.dir)
	for _, wanted := range append(storage.LogKinds(), "") {
		cfg := config(t, o.dir)
		cfg.Log = wanted
		if _, err := storage.Open(cfg); !isCorrupt(err) {
			t.Errorf("Open(Log: %q) = %v, want a CorruptError", wanted, err)
		}
	}
	checkUnchanged(t, o.dir, want)
}

// A crash during the first start can leave an incomplete log.
func TestOpenRecreatesIncompleteLog(t *testing.T) {
	forEachKind(t, testOpenRecreatesIncompleteLog)
}

func testOpenRecreatesIncompleteLog(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, storage.LogFile+".new"), []byte("half"), 0o600))
	require.NoError(t, os.MkdirAll(filepath.Join(dir, storage.WALDir+".new", "00000001.seg"), 0o700))
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 3, 1)))
	closeStores(t, s)
	for _, name := range []string{storage.LogFile, storage.WALDir} {
		if _, err := os.Lstat(filepath.Join(dir, name+".new")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Lstat(%s.new) = %v, want ErrNotExist", name, err)
		}
	}
	checkLog(t, open(t, config(t, dir)).Logs, entries(1, 3, 1))
}

func TestLogKindSelection(t *testing.T) {
	cfg := config(t, t.TempDir())
	cfg.Log = "paper"
	if _, err := storage.Open(cfg); err == nil {
		t.Error("Open(unknown kind) succeeded, want an error")
	}
	cfg.Log = ""
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs([]*raft.Log{entry(1, 1)}))
	closeStores(t, s)
	if _, kind, err := storage.FindLog(cfg.Dir); kind != storage.LogBolt || err != nil {
		t.Errorf("FindLog() = %q, %v; want bolt by default", kind, err)
	}
	if _, _, err := storage.FindLog(t.TempDir()); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("FindLog(empty directory) = %v, want ErrNotExist", err)
	}
	for _, kind := range storage.LogKinds() {
		missing := config(t, t.TempDir())
		missing.Initialized = true
		missing.Log = kind
		if _, err := storage.Open(missing); !isCorrupt(err) {
			t.Errorf("Open(missing log) = %v, want a CorruptError", err)
		}
	}
}
