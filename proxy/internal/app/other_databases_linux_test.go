package app

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestOtherDatabasesAreFoundWithoutDroppingALock(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	require.NoError(t, err)
	open := func(name, content string, flag int) *os.File {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content+"and some pages of data"), 0o600))
		file, err := os.OpenFile(filepath.Join(dir, name), flag, 0)
		require.NoError(t, err)
		t.Cleanup(func() { _ = file.Close() })
		return file
	}
	own, others := open("own", sqliteHeader, os.O_RDWR), []*os.File{
		open("other", sqliteHeader, os.O_RDWR),
		open("read-only", sqliteHeader, os.O_RDONLY),
		open("deleted", sqliteHeader, os.O_RDWR),
		open("log", "", os.O_RDWR),
	}
	require.NoError(t, os.Remove(filepath.Join(dir, "deleted")))
	command := exec.CommandContext(t.Context(), "sleep", "1000")
	command.ExtraFiles = append(others, own)
	require.NoError(t, command.Start())
	t.Cleanup(func() { _ = command.Wait() })
	for _, file := range others {
		require.NoError(t, file.Close())
	}
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	require.NoError(t, unix.FcntlFlock(own.Fd(), unix.F_SETLK, &lock))

	require.Equal(t, []string{filepath.Join(dir, "other")}, OtherDatabases())
	require.NoError(t, unix.FcntlFlock(own.Fd(), unix.F_OFD_GETLK, &lock))
	require.EqualValues(t, unix.F_WRLCK, lock.Type)
}
