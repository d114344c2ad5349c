// Package local manages the copy of a database that an application opens. It is the only package that uses
// SQLite and Litestream, and knows nothing about leases or stores.
//
// A database consists of three files:
//
//	db.sqlite      the pages of the database
//	db.sqlite-wal  the write-ahead log (WAL), to which each commit appends the pages that it has changed
//	db.sqlite-shm  the WAL index, which tells all connections how much of the WAL is committed
//
// A "checkpoint" copies the WAL's pages into the database, after which the WAL can restart from its beginning.
// Before that, this package must "capture" each commit: copy its pages to an LTX file, for the caller to store.
//
// Closing any descriptor of a file drops all POSIX locks that the process has on it. So while a [Copy] is
// open, nothing in this process but SQLite may open and close its database or its WAL index.
//
// When a copy is closed, the application may still have connections to it. [Copy.Close] makes them fail.
package local

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// Descriptors is how many file descriptors an open copy keeps at most.
const Descriptors = 6

// beginRead starts a read transaction. BEGIN alone takes no lock until something is read.
const beginRead = "BEGIN; PRAGMA schema_version"

// Copy is the database of one epoch. One goroutine may call Capture and Checkpoint, and another BlockWriters.
// The other methods are safe for concurrent use until Close.
type Copy struct {
	Dir
	epoch           uint64
	database, index *os.File // db.sqlite and db.sqlite-shm, for reading them without SQLite

	// reader keeps commits in the WAL until they are captured, whatever the application does. It always has a read
	// transaction open, which began before those commits. SQLite does not checkpoint beyond a reader, and restarts the
	// WAL only if all of it is checkpointed. The technique is Litestream's.
	reader *sql.DB
	writer *sql.DB // never writes, but holds the write lock from BlockWriters to Close; nil before then

	// These record how far [Copy.Capture] has got.
	captured  State          // the state up to which LTX files have been written
	lastFrame frameHeader    // the last frame of the WAL in that state
	lastID    uint64         // the transaction ID of the last LTX file
	pending   []catalog.File // the files that Capture has not returned yet

	mu    sync.RWMutex           // is held during a checkpoint
	files map[string]os.FileInfo // what verify() expects of the three files, by path
}

// Open opens the database in dir, or creates it. The copy takes over dir, even if Open fails.
func Open(dir Dir, epoch uint64) (*Copy, error) {
	c := &Copy{Dir: dir, epoch: epoch, files: map[string]os.FileInfo{}, reader: connect(dir.Path())}
	if err := c.open(); err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", dir.Path(), err), c.Close())
	}
	return c, nil
}

func (c *Copy) open() (err error) {
	if _, err := c.reader.Exec("PRAGMA journal_mode = WAL"); err != nil {
		return err
	}
	// Begin to read before the first commit. The reader then keeps that commit in the WAL, so the application's commits
	// are appended to it, and do not restart the WAL.
	if _, err := c.reader.Exec(beginRead); err != nil {
		return err
	}
	writer := connect(c.Path())
	defer writer.Close()
	if err := makeFirstCommit(writer); err != nil {
		return err
	}

	for _, path := range []string{c.Path(), c.walPath(), c.indexPath()} {
		c.files[path], err = os.Stat(path)
		if err != nil {
			return err
		}
	}

	c.database, err = os.Open(c.Path())
	if err != nil {
		return err
	}
	c.index, err = os.Open(c.indexPath())
	return err
}

// makeFirstCommit commits to a new or restarted WAL, so that the application's commit is not the first.
//
// The first commit writes new headers. [Copy.Close] locks the application out by erasing the headers, so a first commit
// by the application at that moment would undo the lockout.
//
// The commit sets user_version to the value that it already has. It also shrinks a WAL file of over 16 MiB.
func makeFirstCommit(db *sql.DB) error {
	if _, err := db.Exec("PRAGMA journal_size_limit = 16777216; BEGIN IMMEDIATE"); err != nil {
		return err
	}
	var version int
	if err := db.QueryRow("PRAGMA user_version").Scan(&version); err != nil {
		return err
	}
	_, err := db.Exec(fmt.Sprintf("PRAGMA user_version = %d; COMMIT", version))
	return err
}

// Verify fails if something other than SQLite has changed the files. Such a change bypasses the WAL, so it would
// never be captured.
func (c *Copy) Verify() error { return c.verify(c.Path(), c.indexPath()) }

func (c *Copy) verify(paths ...string) error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, path := range paths {
		current, err := os.Stat(path)
		if err != nil {
			return err
		}
		replaced := !os.SameFile(current, c.files[path])
		overwritten := path == c.Path() && c.isOverwrittenLocked(current)
		if replaced || overwritten {
			return fmt.Errorf("%s was replaced, overwritten or touched; "+
				"the application must change it only through SQLite, in WAL mode",
				path)
		}
	}
	return nil
}

// isOverwrittenLocked detects an application that saves the whole database file, or copies a template over it.
// SQLite writes to that file only in checkpoints, and this package updates c.files after its own. So unless the
// application has begun a checkpoint, the file must be unchanged.
func (c *Copy) isOverwrittenLocked(current os.FileInfo) bool {
	before := c.files[c.Path()]
	changed := current.Size() != before.Size() || !current.ModTime().Equal(before.ModTime())
	return changed && !c.hasBegunCheckpoint()
}

// Checkpoint lets SQLite reuse the WAL, unless the application has a transaction open. It briefly takes the write
// lock, and commits. After an error, the copy can only be closed.
func (c *Copy) Checkpoint(ctx context.Context) error {
	writer := connect(c.Path())
	defer writer.Close()
	if err := lockEagerly(writer); err != nil {
		return unlessBusy(err) // if the application has the write lock, skip this checkpoint
	}

	// With the write lock, no commit can arrive between this capture and the checkpoint.
	if err := c.capture(ctx); err != nil {
		return err
	}
	if err := c.advanceReader(); err != nil {
		return err
	}

	// Release the lock, and restart the WAL by committing. If the application takes the lock in between, its commit is
	// the first instead. That loses nothing, because all is captured. But Close cannot make that one transaction fail.
	if _, err := writer.Exec("ROLLBACK"); err != nil {
		return err
	}
	return unlessBusy(makeFirstCommit(writer))
}

// advanceReader ends the read transaction that protects the WAL, checkpoints, and begins a new one. The caller
// must have the write lock, and must have captured all commits.
func (c *Copy) advanceReader() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, err := c.reader.Exec("ROLLBACK; PRAGMA wal_checkpoint(PASSIVE); " + beginRead); err != nil {
		return err
	}
	info, err := c.database.Stat()
	if err == nil {
		c.files[c.Path()] = info
	}
	return err
}

// BlockWriters waits for a write transaction in progress, and prevents others until Close.
func (c *Copy) BlockWriters(ctx context.Context) error {
	c.writer = connect(c.Path())
	// lockEagerly briefly retries without sleeping, to catch the gap between two short transactions. If that fails,
	// continue with SQLite's ordinary wait, which sleeps between attempts.
	err := lockEagerly(c.writer)
	for isBusy(err) && ctx.Err() == nil {
		_, err = c.writer.Exec("BEGIN IMMEDIATE")
	}
	return err
}

// Close makes the application's connections fail, and deletes the copy.
func (c *Copy) Close() error {
	// 1. Erase the headers. That breaks this package's own connections too, so their errors are ignored below.
	closeFiles, err := invalidate(c.Dir)
	// 2. Close the writer, which rolls its transaction back. This must precede step 3, which drops the writer's lock.
	// Without that lock, the application could rebuild the WAL index with fewer frames, and SQLite could then crash in
	// the rollback: see [invalidateIndex].
	if c.writer != nil {
		_ = c.writer.Close()
	}
	// 3. Close the descriptors that step 1 has opened, which drops the POSIX locks, and then everything else.
	closeFiles()
	_ = c.reader.Close()
	_ = c.database.Close()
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

// Bytes returns the size of the files in the directory, as far as it can be read.
func (d Dir) Bytes() (total int64) {
	entries, _ := os.ReadDir(string(d))
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil {
			total += info.Size()
		}
	}
	return total
}

// Remove deletes the directory. It renames it first, so that the application cannot create a new database there.
func (d Dir) Remove() error {
	removed := string(d) + ".removed"
	if err := os.Rename(string(d), removed); err != nil { // as on a full disk
		removed = string(d)
	}
	return os.RemoveAll(removed)
}
