package local

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// makeReadOnly makes changes to a path fail for the test's goroutine, even as root.
func makeReadOnly(t *testing.T, path string) (undo func()) {
	runtime.LockOSThread() // capabilities belong to the thread, which exits with the test
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var none [2]unix.CapUserData
	require.NoError(t, unix.Capset(&header, &none[0]))
	require.NoError(t, os.Chmod(path, 0o500))
	undo = func() { _ = os.Chmod(path, 0o700) }
	t.Cleanup(undo)
	return undo
}

// Without its label, no erasure would find the rest again.
func TestKeptDirectoryKeepsItsLabelUntilAllElseIsDeleted(t *testing.T) {
	dir, err := NewKeptDir(t.TempDir())
	require.NoError(t, err)
	require.NoError(t, dir.SetLabel([]byte("label")))
	stuck := filepath.Join(string(dir), "a")
	require.NoError(t, os.MkdirAll(stuck+"/rows", 0o700))
	require.NoError(t, os.WriteFile(dir.Path(), []byte("rows"), 0o600))

	undo := makeReadOnly(t, stuck)
	require.ErrorIs(t, dir.RemoveKept(), os.ErrPermission)
	require.FileExists(t, dir.labelPath())
	require.NoFileExists(t, dir.Path())

	undo()
	undo = makeReadOnly(t, filepath.Dir(string(dir)))
	require.ErrorIs(t, dir.RemoveKept(), os.ErrPermission)
	undo()
	require.NoError(t, dir.RemoveKept())
	require.NoDirExists(t, string(dir))
}

func TestCopyThatCannotBeInvalidatedOrDeletedSaysSo(t *testing.T) {
	for name, path := range map[string]func(*Copy) string{
		"database":  (*Copy).Path,
		"log":       (*Copy).walPath,
		"index":     (*Copy).indexPath,
		"directory": func(c *Copy) string { return filepath.Dir(string(c.Dir)) },
	} {
		t.Run(name, func(t *testing.T) {
			c := openNew(t)
			makeReadOnly(t, path(c))
			require.ErrorIs(t, c.Close(), os.ErrPermission)
		})
	}
}

// An application may still be writing to the copy.
func TestWorkspaceThatCannotInvalidateACopySaysSo(t *testing.T) {
	parent := t.TempDir()
	w, err := NewWorkspace(parent)
	require.NoError(t, err)
	dir, err := w.NewDir("group")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(dir.Path(), []byte("rows"), 0o600))
	makeReadOnly(t, dir.Path())
	require.ErrorIs(t, w.Close(), os.ErrPermission)
	_, err = NewWorkspace(parent)
	require.ErrorIs(t, err, os.ErrPermission, "the next process finds it abandoned")
}

// The application is still connected, so the commit is only in the WAL.
func TestKeepMovesTheCommitsOfTheWALOrFails(t *testing.T) {
	for _, isObstructed := range []bool{false, true} {
		c, kept := openNew(t), newDir(t)
		app := connect(c.Path())
		defer app.Close()
		_, err := app.Exec("CREATE TABLE t AS SELECT 'row' AS data")
		require.NoError(t, err)
		if isObstructed {
			require.NoError(t, os.MkdirAll(kept.walPath()+"/obstacle", 0o700))
			require.Error(t, c.Keep(kept))
			continue
		}
		require.NoError(t, c.Keep(kept))
		reader := connect(kept.Path())
		defer reader.Close()
		var data string
		require.NoError(t, reader.QueryRow("SELECT data FROM t").Scan(&data))
	}
}

func TestCheckpointThatCannotCaptureFailsTheCopy(t *testing.T) {
	r := newRecording(t)
	r.exec("INSERT INTO t VALUES ('a')")
	undo := makeReadOnly(t, string(r.copy.Dir))
	_, err := r.copy.Checkpoint(t.Context())
	require.ErrorIs(t, err, os.ErrPermission)
	undo()
	_, _, err = r.copy.Capture(t.Context())
	require.ErrorIs(t, err, os.ErrPermission)
}

// The commit is then in no file that a later capture would return.
func TestCaptureFailsIfItCannotMergeTheFilesOfCheckpoints(t *testing.T) {
	r := newRecording(t)
	r.checkpoint()
	r.exec("INSERT INTO t VALUES ('a')")
	require.NoError(t, os.Truncate(r.copy.FilePath(r.copy.pending[0]), 120))
	_, _, err := r.copy.Capture(t.Context())
	require.Error(t, err)
}

func TestCaptureFailsIfItCannotOpenTheWAL(t *testing.T) {
	r := newRecording(t)
	require.NoError(t, os.Remove(r.copy.walPath()))
	_, _, err := r.copy.Capture(t.Context())
	require.ErrorIs(t, err, os.ErrNotExist)
}
