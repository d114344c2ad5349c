// Package local manages the copy of a database that an application opens. It is the only package that uses
// SQLite and Litestream, and knows nothing about leases or stores.
//
// Closing any descriptor of a file drops all POSIX locks that the process has on it. So while a [Copy] is
// open, nothing in this process but SQLite may open and close its database or its WAL index.
package local

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/benbjohnson/litestream"
	"github.com/benbjohnson/litestream/file"
	"github.com/superfly/ltx"

	"github.com/leasenode/leasenode/internal/tenantdb/internal/catalog"
)

// Descriptors is how many file descriptors an open copy keeps at most.
const Descriptors = 7

// prepare creates the tables that Litestream would otherwise create while the application is writing. The
// update gives the WAL a frame, which [invalidate] needs.
const prepare = `
	PRAGMA journal_mode = WAL;
	BEGIN;
	CREATE TABLE IF NOT EXISTS _litestream_seq (id INTEGER PRIMARY KEY, seq INTEGER);
	CREATE TABLE IF NOT EXISTS _litestream_lock (id INTEGER);
	INSERT INTO _litestream_seq VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET seq = seq + 1;
	COMMIT`

// Copy is the database of one epoch. One goroutine may call Capture and Checkpoint, and another BlockWriters.
// The other methods are safe for concurrent use until Close.
type Copy struct {
	Dir
	epoch uint64
	index *os.File
	files map[string]os.FileInfo // as they were opened, by path

	// Litestream begins with a snapshot, so it runs only from the first commit on. Until then, the read
	// transaction of reader keeps the application from restarting or deleting the WAL.
	reader     *sql.DB
	litestream *litestream.DB
	captured   atomic.Uint64 // the last transaction ID that Capture has returned
	writer     *sql.DB       // has the write lock after BlockWriters
}

// Open opens the database in dir, or creates it. The copy takes over dir, even if Open fails.
func Open(dir Dir, epoch uint64) (*Copy, error) {
	c := &Copy{Dir: dir, epoch: epoch, files: map[string]os.FileInfo{}, reader: connect(dir.Path())}
	if err := c.open(); err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", dir.Path(), err), c.Close())
	}
	return c, nil
}

func (c *Copy) open() error {
	_, err := c.reader.Exec(prepare + "; BEGIN; SELECT count(*) FROM _litestream_seq")
	if err != nil {
		return err
	}
	for _, path := range []string{c.Path(), c.walPath(), c.indexPath()} {
		c.files[path], err = os.Stat(path)
		if err != nil {
			return err
		}
	}
	c.index, err = os.Open(c.indexPath())
	return err
}

// Verify fails if something other than SQLite has changed the files, in which case [Copy.State] misses writes.
func (c *Copy) Verify() error { return c.verify(c.Path(), c.indexPath()) }

func (c *Copy) verify(paths ...string) error {
	for _, path := range paths {
		now, err := os.Stat(path)
		if err != nil {
			return err
		}
		if !os.SameFile(now, c.files[path]) || path == c.Path() && c.isOverwritten(now) {
			return fmt.Errorf("%s was replaced; the application must change it only through SQLite, in WAL mode", path)
		}
	}
	return nil
}

// isOverwritten detects an application that saves the whole file, or copies a template over a new database.
// SQLite writes to that file only in checkpoints.
func (c *Copy) isOverwritten(now os.FileInfo) bool {
	opened := c.files[c.Path()]
	changed := now.Size() != opened.Size() || !now.ModTime().Equal(opened.ModTime())
	return changed && !c.hasBegunCheckpoint() && c.captured.Load() == 0
}

// Capture writes every commit that preceded the call to LTX files at [Dir.FilePath], and returns the new ones
// in order. The first of all is a snapshot. After an error, the copy can only be closed.
func (c *Copy) Capture(ctx context.Context) ([]catalog.File, error) {
	if c.litestream == nil {
		if err := c.openLitestream(); err != nil {
			return nil, err
		}
	}
	if err := whileBusy(ctx, func() error { return c.litestream.Sync(ctx) }); err != nil {
		return nil, err
	}
	if err := c.verify(c.Path(), c.walPath()); err != nil {
		return nil, err
	}
	c.litestream.SQLDB().SetMaxIdleConns(0)
	_ = c.reader.Close() // Litestream has its own read transaction
	return c.takeFiles()
}

func (c *Copy) openLitestream() error {
	db := litestream.NewDB(c.Path())
	db.SetLogger(slog.New(slog.DiscardHandler))
	db.MonitorInterval = 0
	db.BusyTimeout = busyTimeout
	// The caller schedules checkpoints. The truncating kind could miss commits if it fails halfway.
	db.CheckpointInterval = 0
	db.MinCheckpointPageN = math.MaxInt32
	db.TruncatePageN = math.MaxInt32
	// Open requires a replica, but the caller uploads the files.
	db.Replica = litestream.NewReplicaWithClient(db, file.NewReplicaClient(string(c.Dir)))
	err := db.Open()
	db.Replica = nil
	c.litestream = db
	return err
}

// takeFiles links the new files out of Litestream's directory, where only the newest must stay.
func (c *Copy) takeFiles() ([]catalog.File, error) {
	position, err := c.litestream.Pos()
	if err != nil {
		return nil, err
	}
	var files []catalog.File
	for id := ltx.TXID(c.captured.Load() + 1); id <= position.TXID; id++ {
		source := c.litestream.LTXPath(0, id, id)
		info, err := os.Stat(source)
		if err != nil {
			return nil, err
		}
		f := catalog.File{Epoch: c.epoch, Min: uint64(id), Max: uint64(id), Size: info.Size()}
		if err := os.Link(source, c.FilePath(f)); err != nil {
			return nil, err
		}
		_ = os.Remove(c.litestream.LTXPath(0, id-1, id-1))
		files = append(files, f)
	}
	c.captured.Store(uint64(position.TXID))
	return files, nil
}

// Checkpoint lets SQLite reuse the WAL, unless the application has a transaction open. It must follow a
// Capture. It briefly takes the write lock, and commits. After an error, the copy can only be closed.
func (c *Copy) Checkpoint(ctx context.Context) error {
	if err := c.litestream.Checkpoint(ctx, litestream.CheckpointModePassive); !isBusy(err) {
		return err
	}
	return nil
}

// BlockWriters waits for a write transaction in progress, and prevents others until Close.
func (c *Copy) BlockWriters(ctx context.Context) error {
	c.writer = connect(c.Path())
	return whileBusy(ctx, func() error {
		_, err := c.writer.Exec("BEGIN IMMEDIATE")
		return err
	})
}

// Close makes the application's connections fail, and deletes the copy.
func (c *Copy) Close() error {
	err := invalidate(c.Dir)
	// These fail, because their connections are invalid too.
	if c.writer != nil {
		_ = c.writer.Close()
	}
	if c.litestream != nil {
		withoutSync, cancel := context.WithCancel(context.Background())
		cancel()
		_ = c.litestream.Close(withoutSync)
	}
	_ = c.reader.Close()
	_ = c.index.Close()
	return errors.Join(err, c.Remove())
}

// Dir is a directory for one database and its LTX files.
type Dir string

// Path returns the path of the database.
func (d Dir) Path() string { return string(d) + "/db.sqlite" }

func (d Dir) walPath() string   { return d.Path() + "-wal" }
func (d Dir) indexPath() string { return d.Path() + "-shm" }

// FilePath returns the path of a file from [Copy.Capture] or [Dir.Merge].
func (d Dir) FilePath(f catalog.File) string { return filepath.Join(string(d), FileName(f)) }

// Remove deletes the directory.
func (d Dir) Remove() error { return os.RemoveAll(string(d)) }
