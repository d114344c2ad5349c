package backup_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/lease"
)

func TestPrepareRejectsAPipeWithoutWaitingForIt(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pipe")
	require.NoError(t, syscall.Mkfifo(path, 0o600))
	_, err := backup.Prepare(path, backup.Options{Jump: 1})
	require.ErrorAs(t, err, new(*lease.InvalidError))
	require.ErrorContains(t, err, "regular file")
}

// A scheduled save can replace the file, and its rotation can delete it.
func TestRestoreOutlastsItsPath(t *testing.T) {
	path := filepath.Join(t.TempDir(), "backup")
	require.NoError(t, os.WriteFile(path, sampleBackup(t), 0o600))
	restore, err := backup.Prepare(path, backup.Options{Jump: 1})
	require.NoError(t, err)
	defer restore.Close()
	require.NoError(t, os.Remove(path))
	progress, err := restore.Run(t.Context(), newCluster(t), func(lease.RestoreProgress) {})
	require.NoError(t, err)
	require.True(t, progress.Finished)
}
