// Package local manages the copy of a database that an application opens. It is the only package that uses
// SQLite and LTX, and knows nothing about leases.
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
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// Descriptors is how many file descriptors an open copy keeps at most.
const Descriptors = 6

// beginRead starts a read transaction. BEGIN alone takes no lock until something is read.
const beginRead = "BEGIN; PRAGMA schema_version"

// Copy is the database of one epoch. After [Copy.Attach], one goroutine may call BlockWriters, and the other methods
// are safe for concurrent use until Close.
type Copy struct {
	Dir
	epoch                   catalog.Epoch
	now                     func() time.Time
	database, index         *os.File               // db.sqlite and db.sqlite-shm, for using them without SQLite
	files                   map[string]os.FileInfo // the three files as they were attached, by path
	resetBytes, maxWALBytes int64

	writer *sql.DB // never writes, but holds the write lock from BlockWriters to Close; nil before then

	unused       activity // before the application has read anything
	used         atomic.Bool
	alarmChanges alarmChanges
	alarmReader  alarmReader
	walFileBytes atomic.Int64 // when last seen

	// capturing is a mutex for the next fields. Its holder may sleep, which a simulation allows only with a channel.
	capturing chan struct{}
	reader    *sql.DB // always has a read transaction open, which began before the uncaptured commits; see checkpoint.go
	failure   error   // the first of [Copy.advance]
	// These record how far [Copy.Capture] has got.
	captured  State           // the state that version has
	lastFrame frameHeader     // the last frame of the WAL in that state
	version   catalog.Version // of the last LTX file, or else the one that was restored
	pending   []catalog.File  // the files that Capture has not returned yet
	alarms    *alarmWatch     // nil without [Copy.WatchAlarms]
	// These limit the effort for a WAL that is too large.
	limited   atomic.Pointer[limitAttempt] // the last of [Copy.LimitWAL]; never nil, and can be read without the mutex
	nextPause time.Time                    // the application is not paused again before then

	mu      sync.Mutex // is held during a checkpoint
	file    verifiedFile
	indexed indexedWAL
}

// NewCopy returns the copy that an epoch has restored to dir. It takes over dir and origin, which is zero for a new
// database. now gives the files their times.
func NewCopy(dir Dir, epoch catalog.Epoch, origin Restored, now func() time.Time) *Copy {
	c := &Copy{
		Dir: dir, epoch: epoch, now: now, version: origin.Version, resetBytes: resetBytes, maxWALBytes: maxWALBytes,
		files: map[string]os.FileInfo{}, reader: connect(dir.Path()), capturing: make(chan struct{}, 1),
		file: verifiedFile{checksums: origin.checksums},
	}
	c.limited.Store(new(limitAttempt))
	return c
}

func (c *Copy) lockCaptures() (unlock func()) {
	c.capturing <- struct{}{}
	return func() { <-c.capturing }
}

// advance calls f, which captures or checkpoints, unless an earlier call has failed. That may have left the WAL without
// a reader, and another goroutine can get here before the copy is closed.
func (c *Copy) advance(f func() error) error {
	defer c.lockCaptures()()
	if c.failure == nil {
		c.failure = f()
	}
	return c.failure
}

// Attach turns WAL mode on, and begins to follow the commits. It returns the state that needs no upload.
//
// A restored database must not be used before. A new one may be: it is an empty file until then, whose page size and
// auto_vacuum mode are still open. Attach waits for the application's transactions until ctx ends.
func (c *Copy) Attach(ctx context.Context) (stored State, err error) {
	for {
		err = c.attach()
		if !isBusy(err) || ctx.Err() != nil {
			break
		}
		_, _ = c.reader.Exec("ROLLBACK")
		time.Sleep(10 * time.Millisecond) // SQLite does not wait for every lock
	}
	if err != nil {
		return State{}, fmt.Errorf("open %s: %w", c.Path(), err)
	}
	return c.captured, nil
}

func (c *Copy) attach() (err error) {
	if err := prepareToWrite(c.reader); err != nil {
		return err
	}
	var mode string
	if err := c.reader.QueryRow("PRAGMA journal_mode = WAL").Scan(&mode); err != nil {
		return err
	}
	if mode != "wal" {
		return fmt.Errorf("its journal mode remains %q", mode)
	}
	// Begin to read before the first commit. The reader then keeps that commit in the WAL, so the application's commits
	// are appended to it, and do not restart the WAL.
	if _, err := c.reader.Exec(beginRead); err != nil {
		return err
	}
	writer := connect(c.Path())
	defer writer.Close()
	if err := prepareToWrite(writer); err != nil {
		return err
	}
	userVersion, err := makeFirstCommit(writer)
	if err != nil {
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
	c.index, err = os.OpenFile(c.indexPath(), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	c.unused = c.readActivity()
	c.walFileBytes.Store(c.files[c.walPath()].Size())

	state, err := c.State()
	if err != nil {
		return err
	}
	if err := c.beginVerifying(state); err != nil {
		return err
	}
	isBlank := state.isSettled() && state.WALFrames() == 1 && state.pages() == 1 && userVersion == 0
	if c.version.IsZero() && !isBlank {
		return nil
	}
	return c.skipTo(state)
}

// skipTo treats the commits up to a state as captured.
func (c *Copy) skipTo(state State) error {
	wal, err := os.Open(c.walPath())
	if err != nil {
		return err
	}
	defer wal.Close()
	source := pageSource{state: state, wal: wal}
	c.captured = state
	c.lastFrame, err = source.readHeader(state.WALFrames() - 1)
	return err
}

// makeFirstCommit sets user_version to the value that it already has, so that the application's commit is not the first.
//
// The first commit writes new headers. [Copy.Close] locks the application out by erasing the headers, so a first commit
// by the application at that moment would undo the lockout.
func makeFirstCommit(db *sql.DB) (userVersion int, err error) {
	if _, err := db.Exec("BEGIN IMMEDIATE"); err != nil {
		return 0, err
	}
	if err := db.QueryRow("PRAGMA user_version").Scan(&userVersion); err != nil {
		return 0, err
	}
	_, err = db.Exec(fmt.Sprintf("PRAGMA user_version = %d; COMMIT", userVersion))
	return userVersion, err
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
	free, err := c.Invalidate()
	free()
	return errors.Join(err, c.Remove())
}

// Invalidate is the first step of [Copy.Close], and leaves the LTX files. The caller must call free, even after an
// error; see [holdSpace].
func (c *Copy) Invalidate() (free func(), err error) {
	c.stopWatchingAlarms()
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
	c.disconnect()
	return holdSpace(c.Dir), err
}

// Keep closes a copy that the application no longer uses, and moves its database into a directory on the same file
// system. That needs no space.
func (c *Copy) Keep(dir Dir) error {
	_ = c.keepOnly(nil)
	if errors.Is(c.verify(c.Path()), ErrBypassed) { // the WAL belongs to another database, and would corrupt this one
		_ = os.Truncate(c.walPath(), 0)
		_ = os.Remove(c.walPath())
	}
	c.disconnect() // checkpoints, and deletes the WAL if that succeeds
	if err := os.Rename(c.walPath(), dir.walPath()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.Rename(c.Path(), dir.Path())
}

// HasCommits reports whether the application has committed since the last [Copy.Capture], or may have.
func (c *Copy) HasCommits() bool {
	defer c.lockCaptures()()
	current, err := c.State()
	return err != nil || len(c.pending) > 0 || c.hasNewCommits(current)
}

func (c *Copy) disconnect() {
	_ = c.reader.Close()
	_ = c.database.Close()
	_ = c.index.Close()
}

// Dir is a directory for one database and its LTX files.
type Dir string

// Path returns the path of the database.
func (d Dir) Path() string { return string(d) + "/db.sqlite" }

func (d Dir) walPath() string   { return d.Path() + "-wal" }
func (d Dir) indexPath() string { return d.Path() + "-shm" }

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

const removedSuffix = ".removed"

// Remove deletes the directory, and then that of its group if that is empty; see [Workspace.NewDir].
func (d Dir) Remove() error {
	err := d.removeTree()
	_ = syscall.Rmdir(filepath.Dir(string(d)))
	return err
}

// removeTree renames the directory first, so that the application cannot create a new database there.
func (d Dir) removeTree() error {
	removed := string(d) + removedSuffix
	if err := os.Rename(string(d), removed); err != nil { // as on a full disk
		removed = string(d)
	}
	return os.RemoveAll(removed)
}

// RejectSiblings fails if the application has created an earlier directory of the same group again, as some frameworks
// do for a path that does not exist. It discards what is there.
func (d Dir) RejectSiblings() (err error) {
	parent := filepath.Dir(string(d))
	entries, _ := os.ReadDir(parent)
	for _, entry := range entries {
		sibling := Dir(filepath.Join(parent, entry.Name()))
		if sibling == d || strings.HasSuffix(entry.Name(), removedSuffix) {
			continue
		}
		_ = destroy(sibling)
		_ = sibling.Remove()
		err = fmt.Errorf("%s was created again after the tenant had left it; %w", sibling.Path(), ErrBypassed)
	}
	return err
}
