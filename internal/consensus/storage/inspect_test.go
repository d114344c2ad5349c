package storage_test

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// tree returns the modification time and content of everything in dir, by path.
func tree(t *testing.T, dir string) map[string]string {
	t.Helper()
	found := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		found[path] = info.ModTime().Format(time.RFC3339Nano)
		if !d.IsDir() {
			content, err := os.ReadFile(path)
			found[path] += string(content)
			return err
		}
		return nil
	}))
	return found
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

// inspect inspects dir and fails the test if that changed anything.
func inspect(t *testing.T, dir string) *storage.Report {
	t.Helper()
	before := tree(t, dir)
	report, err := storage.Inspect(dir)
	require.NoError(t, err)
	checkUnchanged(t, dir, before)
	return report
}

func TestInspect(t *testing.T) {
	o := newOriginal(t)
	require.NoError(t, os.Mkdir(filepath.Join(o.dir, "snapshots", "9-99-1.tmp"), 0o700))
	r := inspect(t, o.dir)

	// The report describes what newOriginal has stored: a vote, the entries 21 to 89, and two snapshots.
	assert.EqualValues(t, 9, r.Term)
	assert.EqualValues(t, 9, r.VoteTerm)
	assert.EqualValues(t, "n2", r.VoteCandidate)

	assert.EqualValues(t, 21, r.First)
	assert.EqualValues(t, 89, r.Last)
	assert.EqualValues(t, 89, r.Verified)
	assert.EqualValues(t, 9, r.VerifiedTerm)
	assert.EqualValues(t, 50, r.Covered)
	assert.NoError(t, r.LogErr)
	assert.NoError(t, r.GapErr)

	assert.Len(t, r.Unfinished, 1, "the .tmp directory")
	require.Len(t, r.Snapshots, 2)
	newest := r.Snapshots[0]
	assert.EqualValues(t, 50, newest.Index)
	assert.EqualValues(t, 1, newest.Term)
	assert.EqualValues(t, 3000, newest.Size)
	assert.NoError(t, newest.Corruption)
	assert.LessOrEqual(t, time.Since(newest.Created), time.Hour)
}

func TestInspectNamesTheFirstCorruptEntry(t *testing.T) {
	o := newOriginal(t)
	path := filepath.Join(o.dir, storage.LogFile)
	intact, err := os.ReadFile(path)
	require.NoError(t, err)

	// Corrupt every copy of entry 45, including those in stale pages.
	damaged := bytes.ReplaceAll(intact, []byte("entry 45 of ter"), []byte("Entry 45 of ter"))
	require.False(t, bytes.Equal(intact, damaged), "entry 45 was not found")
	require.NoError(t, os.WriteFile(path, damaged, 0o600))
	r := inspect(t, o.dir)
	var corrupt *storage.CorruptError
	require.ErrorAs(t, r.LogErr, &corrupt)
	assert.EqualValues(t, 45, corrupt.Index)
	assert.EqualValues(t, 44, r.Verified)
	assert.EqualValues(t, 89, r.Last)
	assert.EqualValues(t, 9, r.Term)

	// The log begins at 21. With both snapshots corrupt, nothing covers the entries before that.
	for _, name := range []string{r.Snapshots[0].ID, r.Snapshots[1].ID} {
		require.NoError(t, os.WriteFile(filepath.Join(o.dir, "snapshots", name, "meta.json"), []byte("{}"), 0o600))
	}
	r = inspect(t, o.dir)
	var gap *storage.GapError
	require.ErrorAs(t, r.GapErr, &gap)
	assert.EqualValues(t, 1, gap.From)
	assert.EqualValues(t, 20, gap.To)
	assert.Error(t, r.Snapshots[0].Corruption)
	assert.Error(t, r.Snapshots[1].Corruption)
}

func TestInspectRequiresStoppedNode(t *testing.T) {
	dir := t.TempDir()
	s := open(t, config(t, dir))
	if _, err := storage.Inspect(dir); err == nil {
		t.Error("Inspect() of an open directory succeeded, want an error")
	}
	if _, err := storage.Open(config(t, dir)); err == nil {
		t.Error("second Open() succeeded, want an error")
	}

	closeStores(t, s)
	if r := inspect(t, dir); r.LogErr != nil || r.Last != 0 || r.GapErr != nil {
		t.Errorf("Inspect() = %+v, want an empty log", r)
	}
	if _, err := storage.Inspect(t.TempDir()); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Inspect(empty directory) = %v, want ErrNotExist", err)
	}
}

func TestStoresRejectCallsAfterClose(t *testing.T) {
	s := open(t, config(t, t.TempDir()))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 3, 1)))
	closeStores(t, s)
	for _, err := range []error{s.Logs.StoreLog(entry(4, 1)), s.Logs.GetLog(1, entry(0, 0)), setTerm(s, 4), s.Logs.DeleteRange(1, 3)} {
		if !errors.Is(err, storage.ErrClosed) {
			t.Errorf("call after Close = %v, want ErrClosed", err)
		}
	}
	if s.Err() != nil {
		t.Error(s.Err())
	}
}
