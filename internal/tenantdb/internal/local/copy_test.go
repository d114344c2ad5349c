//go:build unix

package local

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// openWithLongWAL returns a copy whose WAL index has three blocks, of about 4,096 frames each. The last commit is
// small, so a new connection finds the schema without mapping the middle block.
func openWithLongWAL(t *testing.T) *Copy {
	c, err := Open(Dir(t.TempDir()), 1)
	require.NoError(t, err)
	app := connect(c.Path())
	defer app.Close()
	_, err = app.Exec("CREATE TABLE large AS SELECT zeroblob(9000 * 4096); CREATE TABLE t (data)")
	require.NoError(t, err)
	return c
}

func TestCopyClosesWithALongWAL(t *testing.T) {
	c := openWithLongWAL(t)
	require.NoError(t, c.BlockWriters(t.Context()))
	require.NoError(t, c.Close())
}

// If SQLite crashed in the rollback, one fenced tenant would take down the whole application.
func TestApplicationSurvivesItsTransactionInAClosedCopy(t *testing.T) {
	c := openWithLongWAL(t)
	app := connect(c.Path())
	_, err := app.Exec("BEGIN; INSERT INTO t VALUES ('too late')")
	require.NoError(t, err)

	require.NoError(t, c.Close())

	_, err = app.Exec("COMMIT")
	require.Error(t, err)
	_, _ = app.Exec("ROLLBACK") // unless the failed commit has already done so
	_, err = app.Exec("INSERT INTO t VALUES ('later still')")
	require.Error(t, err)
	require.NoError(t, app.Close())
}

// If the checkpoint could copy the whole WAL, the commit would restart it, and write new headers.
func TestCheckpointDoesNotLetApplicationReviveAClosedCopy(t *testing.T) {
	c, err := Open(Dir(t.TempDir()), 1)
	require.NoError(t, err)
	app := connect(c.Path())
	defer app.Close()
	_, err = app.Exec("PRAGMA wal_checkpoint; BEGIN; CREATE TABLE t (data)")
	require.NoError(t, err)

	require.NoError(t, c.Close())

	_, err = app.Exec("COMMIT")
	require.Error(t, err)
}

// A checkpoint that waits for the copy's reader continues after Close. In SQLite 3.40, it would restore the database's
// header from the WAL. The version that this test uses does not, so the test looks at the file.
func TestClosedCopyLeavesNothingToCheckpoint(t *testing.T) {
	c, err := Open(Dir(t.TempDir()), 1)
	require.NoError(t, err)
	wal, err := os.Open(c.walPath())
	require.NoError(t, err)
	defer wal.Close()

	require.NoError(t, c.Close())

	info, err := wal.Stat()
	require.NoError(t, err)
	require.Zero(t, info.Size())
}
