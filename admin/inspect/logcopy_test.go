package inspect

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// If a node crashed while it finished a snapshot, package storage writes the snapshot's checksum again when it
// opens the log. That write must not reach the directory that is being checked.
func TestSnapshotCopyHasItsOwnChecksumFile(t *testing.T) {
	original := t.TempDir()
	for _, name := range []string{snapshotFile, "meta.sum"} {
		require.NoError(t, os.WriteFile(filepath.Join(original, name), []byte("original"), 0o600))
	}
	before := contents(t, original)

	copied := filepath.Join(t.TempDir(), "copy")
	require.NoError(t, copySnapshot(t.Context(), original, copied))
	require.NoError(t, os.WriteFile(filepath.Join(copied, "meta.sum"), []byte("rewritten"), 0o600))

	assert.Equal(t, before, contents(t, original))
	assert.FileExists(t, filepath.Join(copied, snapshotFile))
}
