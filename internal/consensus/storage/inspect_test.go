package storage_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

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

// inspect inspects dir and fails the test if that changed anything.
func inspect(t *testing.T, dir string) *storage.Report {
	t.Helper()
	before := tree(t, dir)
	report, err := storage.Inspect(dir)
	require.NoError(t, err)
	checkUnchanged(t, dir, before)
	return report
}

func TestInspect(t *testing.T) { forEachKind(t, testInspect) }

func testInspect(t *testing.T) {
	o := newOriginal(t)
	require.NoError(t, os.Mkdir(filepath.Join(o.dir, "snapshots", "9-99-1.tmp"), 0o700))
	r := inspect(t, o.dir)
	if r.Term != 9 ||
		r.VoteTerm != 9 ||
		r.VoteCandidate != "n2" ||
		r.First != 21 ||
		r.Last != 89 ||
		r.Verified != 89 ||
		r.VerifiedTerm != 9 ||
		r.Covered != 50 {
		t.Errorf("Inspect() = %+v, want the original vote and entries 21 to 89", r)
	}

	if r.LogErr != nil || r.GapErr != nil || len(r.Unfinished) != 1 || len(r.Snapshots) != 2 {
		t.Errorf("Inspect() = %+v, want 2 snapshots, 1 unfinished and no errors", r)
	}
	newest := r.Snapshots[0]
	if newest.Index != 50 ||
		newest.Term != 1 ||
		newest.Size != 3000 ||
		newest.Corruption != nil ||
		time.Since(newest.Created) > time.Hour {
		t.Errorf("newest snapshot = %+v, want index 50 with 3000 bytes", newest)
	}
}

func TestInspectNamesTheFirstCorruptEntry(t *testing.T) {
	o := newOriginal(t)
	path := filepath.Join(o.dir, storage.LogFile)
	intact, err := os.ReadFile(path)
	require.NoError(t, err)
	modified := false
	for at := range intact { // corrupt every copy, including stale pages
		if string(intact[at:min(at+15, len(intact))]) == "entry 45 of ter" {
			intact[at] = 'E'
			modified = true
		}
	}

	require.NoError(t, os.WriteFile(path, intact, 0o600))
	r := inspect(t, o.dir)
	corrupt, ok := errors.AsType[*storage.CorruptError](r.LogErr)
	if !modified || !ok || corrupt.Index != 45 || r.Verified != 44 || r.Last != 89 || r.Term != 9 {
		t.Errorf("Inspect() = %+v, want corruption at entry 45", r)
	}

	for _, name := range []string{r.Snapshots[0].ID, r.Snapshots[1].ID} {
		require.NoError(t, os.WriteFile(filepath.Join(o.dir, "snapshots", name, "meta.json"), []byte("{}"), 0o600))
	}
	r = inspect(t, o.dir)
	gap, ok := errors.AsType[*storage.GapError](r.GapErr)
	if !ok || gap.From != 1 || gap.To != 20 || r.Snapshots[0].Corruption == nil || r.Snapshots[1].Corruption == nil {
		t.Errorf("Inspect() = %+v, want corrupt snapshots and gap 1 to 20", r)
	}
}

func TestInspectRequiresStoppedNode(t *testing.T) { forEachKind(t, testInspectRequiresStoppedNode) }

func testInspectRequiresStoppedNode(t *testing.T) {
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

func TestStoresRejectCallsAfterClose(t *testing.T) { forEachKind(t, testStoresRejectCallsAfterClose) }

func testStoresRejectCallsAfterClose(t *testing.T) {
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
