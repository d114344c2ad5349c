package atomicfile_test

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// existingFile returns the path of a file that contains "old".
func existingFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	must(t, atomicfile.Write(path, []byte("old"), 0o644))
	return path
}

// wantOnly checks the content of path, and that its directory has no other entries.
func wantOnly(t *testing.T, path, want string) {
	t.Helper()
	got, err := os.ReadFile(path)
	must(t, err)
	entries, err := os.ReadDir(filepath.Dir(path))
	must(t, err)
	if string(got) != want || len(entries) != 1 {
		t.Errorf("got content %q and entries %v, want %q and one entry", got, entries, want)
	}
}

func TestWriteIgnoresLeftoverContentAndPermissions(t *testing.T) {
	path := existingFile(t)
	must(t, os.WriteFile(path+".new", []byte("left by a crash"), 0o644))
	must(t, atomicfile.Write(path, []byte("new"), 0o600))
	wantOnly(t, path, "new")
	info, err := os.Stat(path)
	must(t, err)
	if runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		t.Errorf("got mode %v, want 0600", info.Mode())
	}
}

func TestFailedSyncKeepsOldContent(t *testing.T) {
	path := existingFile(t)
	temp, err := os.Create(path + ".part")
	must(t, err)
	must(t, temp.Close())
	if atomicfile.Commit(temp, path) == nil {
		t.Error("committed a file that cannot be synced")
	}
	wantOnly(t, path, "old")
}

func TestFailedRenameRemovesTemporaryFile(t *testing.T) {
	dir := filepath.Dir(existingFile(t))
	if atomicfile.Write(dir, nil, 0o600) == nil {
		t.Error("replaced a directory")
	}
	if _, err := os.Stat(dir + ".new"); err == nil {
		t.Error("the temporary file still exists")
	}
}

func TestDiscard(t *testing.T) {
	path := existingFile(t)
	temp, err := os.Create(path + ".part")
	must(t, err)
	must(t, atomicfile.Discard(temp))
	wantOnly(t, path, "old")
}

func TestWriteFollowsSymbolicLinks(t *testing.T) {
	link, target := filepath.Join(t.TempDir(), "link"), filepath.Join(t.TempDir(), "file")
	relative, err := filepath.Rel(filepath.Dir(link), target)
	must(t, err)
	must(t, os.Symlink(relative, link))
	for _, content := range []string{"created", "replaced"} {
		must(t, atomicfile.Write(link, []byte(content), 0o600))
		wantOnly(t, target, content)
		wantOnly(t, link, content)
	}
}
