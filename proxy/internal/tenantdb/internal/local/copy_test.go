//go:build unix

package local

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// A Copy is a tenant's local SQLite database. When the tenant leaves, the application may still have connections to it.
// Close erases the headers of the database's files, so that those connections fail instead of accepting writes that
// nobody stores. These tests check that the erasure lasts, and that it does not crash SQLite. In each, app is the
// application's connection.

// newDir returns a directory that has a parent of its own, as in a workspace.
func newDir(t *testing.T) Dir {
	dir := filepath.Join(t.TempDir(), "group", "copy")
	require.NoError(t, os.MkdirAll(dir, 0o700))
	return Dir(dir)
}

func openNew(t *testing.T) *Copy { return attachNew(t, newDir(t)) }

func attachNew(t *testing.T, dir Dir) *Copy {
	c := NewCopy(dir, catalog.Epoch{Generation: 1, Lease: 1}, Restored{}, time.Now)
	_, err := c.Attach(t.Context())
	require.NoError(t, err)
	return c
}

// openWithLongWAL returns a copy in which a rollback is at risk of crashing SQLite.
//
// SQLite indexes the write-ahead log (WAL) in blocks of about 4,096 frames, and a connection maps only the blocks that
// it needs. A rollback crashes if a damaged index leads it to an unmapped block. This WAL has three blocks. Its last
// commit is small, so a new connection finds the schema without mapping the middle block.
func openWithLongWAL(t *testing.T) *Copy {
	c := openNew(t)
	app := connect(c.Path())
	defer app.Close()
	_, err := app.Exec("CREATE TABLE large AS SELECT zeroblob(9000 * 4096); CREATE TABLE t (data)")
	require.NoError(t, err)
	return c
}

// BlockWriters opens a transaction, which Close rolls back after the erasure. That rollback must not crash.
func TestCopyClosesWithALongWAL(t *testing.T) {
	c := openWithLongWAL(t)
	require.NoError(t, c.BlockWriters(t.Context()))
	require.NoError(t, c.Close())
}

// The copy is closed during a transaction of the application. The commit and later writes must fail, but the rollback
// must not crash, because one tenant would then take down the whole application.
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

// The application runs a checkpoint, which copies the WAL into the database, and then begins a transaction. If the
// checkpoint could copy the whole WAL, the commit would restart the WAL. It would write new headers, and so undo the
// erasure. The copy must prevent that, so that the commit fails.
func TestCheckpointDoesNotLetApplicationReviveAClosedCopy(t *testing.T) {
	c := openNew(t)
	app := connect(c.Path())
	defer app.Close()
	_, err := app.Exec("PRAGMA wal_checkpoint; BEGIN; CREATE TABLE t (data)")
	require.NoError(t, err)

	require.NoError(t, c.Close())

	_, err = app.Exec("COMMIT")
	require.Error(t, err)
}

// Close must also empty the WAL. An application's checkpoint may be waiting for the copy's own read transaction, and
// then continues after Close. In SQLite 3.40, it would restore the database's header from the WAL. The version that
// this test uses does not do that, so the test checks the size of the file instead.
func TestClosedCopyLeavesNothingToCheckpoint(t *testing.T) {
	c := openNew(t)
	wal, err := os.Open(c.walPath())
	require.NoError(t, err)
	defer wal.Close()

	require.NoError(t, c.Close())

	info, err := wal.Stat()
	require.NoError(t, err)
	require.Zero(t, info.Size())
}

// The limit on expressions must keep SQLite from parsing even the shortest definition, and from nothing that a copy does.
func TestCopyDoesNotParseTheSchema(t *testing.T) {
	r := newRecording(t)
	r.exec("CREATE TABLE customers (name)")
	require.True(t, r.checkpoint())
	_, err := r.copy.reader.Exec("SELECT * FROM customers")
	require.ErrorContains(t, err, "no such table")
	var synchronous int
	require.NoError(t, r.copy.reader.QueryRow("PRAGMA synchronous").Scan(&synchronous))
	require.Zero(t, synchronous)
	r.compare()
}
