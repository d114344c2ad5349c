package atomicfile_test

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// existingFile returns the path of a file that contains "old".
func existingFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, atomicfile.Write(path, []byte("old"), 0o644))
	return path
}

// assertOnlyFile checks the content of path, and that its directory has no other entries.
func assertOnlyFile(t *testing.T, path, want string) {
	t.Helper()
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	entries, err := os.ReadDir(filepath.Dir(path))
	require.NoError(t, err)
	if string(got) != want || len(entries) != 1 {
		t.Errorf("got content %q and entries %v, want %q and one entry", got, entries, want)
	}
}

func TestWriteIgnoresLeftoverContentAndPermissions(t *testing.T) {
	path := existingFile(t)
	require.NoError(t, os.WriteFile(path+".new", []byte("left by a crash"), 0o644))
	require.NoError(t, atomicfile.Write(path, []byte("new"), 0o600))
	assertOnlyFile(t, path, "new")
	info, err := os.Stat(path)
	require.NoError(t, err)
	if runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		t.Errorf("got mode %v, want 0600", info.Mode())
	}
}

func TestFailedSyncKeepsOldContent(t *testing.T) {
	path := existingFile(t)
	temp, err := os.Create(path + ".part")
	require.NoError(t, err)
	require.NoError(t, temp.Close())
	if atomicfile.Commit(temp, path) == nil {
		t.Error("committed a file that cannot be synced")
	}
	assertOnlyFile(t, path, "old")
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
	require.NoError(t, err)
	require.NoError(t, atomicfile.Discard(temp))
	assertOnlyFile(t, path, "old")
}

func TestWriteFollowsSymbolicLinks(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	target := filepath.Join(t.TempDir(), "file")
	relative, err := filepath.Rel(filepath.Dir(link), target)
	require.NoError(t, err)
	require.NoError(t, os.Symlink(relative, link))
	for _, content := range []string{"created", "replaced"} {
		require.NoError(t, atomicfile.Write(link, []byte(content), 0o600))
		assertOnlyFile(t, target, content)
		assertOnlyFile(t, link, content)
	}
}
