package local

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
)

// SQLite commits by appending "frames", each with one changed page, to its write-ahead log (WAL). The WAL index says
// how many frames are committed. This file accesses that index directly, without SQLite, for three purposes:
//
//   - [State] reads its header, to notice commits cheaply.
//   - [Copy.reset] takes its locks, to empty the WAL of an application that never pauses.
//   - [invalidate] destroys it, to lock the application out of a database that this replica has given up.

// The WAL index is the "-shm" file that all connections share. Different versions of SQLite can use it at the
// same time, so its format is stable: https://sqlite.org/walformat.html#the_wal_index_file_format.
const (
	headerBytes             = 96 // two copies of 48 bytes, which differ only while a commit is writing them
	pageSizeOffset          = 14
	framesOffset            = 16 // the number of committed frames
	pagesOffset             = 20 // the size of the database in pages
	frameChecksumOffset     = 24 // that of the last frame
	saltsOffset             = 32
	checksumOffset          = 40  // the checksum of the header itself
	backfillOffset          = 96  // how many frames a checkpoint has copied to the database
	readMarksEnd            = 120 // the read marks say how many frames each group of readers uses
	unusedReadMark          = 0xffffffff
	writeLockOffset         = 120
	checkpointLockOffset    = 121
	databaseLockOffset      = 123 // read lock 0, for readers of only the database; a checkpoint must exclude them
	walReadLocks            = 4   // they follow that one
	backfillAttemptedOffset = 128 // how many frames a checkpoint has tried to copy to the database
	// The index consists of blocks. The second half of each is a hash table, by which SQLite finds a page's frames.
	blockBytes     = 32 << 10
	hashTableBytes = blockBytes / 2
)

// lockRange is one or more locks of the index.
type lockRange struct{ start, length int64 }

// writerLocksRange has the locks for writing and for checkpointing.
func writerLocksRange() lockRange  { return lockRange{start: writeLockOffset, length: 2} }
func databaseLockRange() lockRange { return lockRange{start: databaseLockOffset, length: 1} }
func walReadLocksRange() lockRange {
	return lockRange{start: databaseLockOffset + 1, length: walReadLocks}
}
func allLocksRange() lockRange { return lockRange{start: writeLockOffset, length: 8} }

type lockKind uint8

const (
	noLock lockKind = iota
	sharedLock
	exclusiveLock
)

// State identifies a version of the database. It changes with every commit, before any connection can see that
// commit. So if two states are equal, nothing was committed in between.
//
// It is the header of the WAL index. PRAGMA data_version compares the same bytes, but needs a connection and
// several locks, which is too much for every response and for thousands of idle databases.
type State [headerBytes]byte

// State returns the current state.
func (c *Copy) State() (s State, err error) {
	_, err = c.index.ReadAt(s[:], 0)
	return s, err
}

// WALFrames returns the number of pages that the WAL holds.
func (s State) WALFrames() int { return int(binary.NativeEndian.Uint32(s[framesOffset:])) }

// FramesSince returns how many frames the WAL has gained since an earlier state, or since it has restarted.
func (s State) FramesSince(earlier State) int {
	if s.salts() != earlier.salts() {
		return s.WALFrames()
	}
	return s.WALFrames() - earlier.WALFrames()
}

func (s State) walBytes() int64 { return s.pageSize() * int64(s.WALFrames()) }

// DatabaseBytes returns the size of the database.
func (s State) DatabaseBytes() int64 { return s.pageSize() * int64(s.pages()) }

func (s State) pages() uint32 { return binary.NativeEndian.Uint32(s[pagesOffset:]) }

func (s State) pageSize() int64 {
	size := int64(binary.NativeEndian.Uint16(s[pageSizeOffset:]))
	if size == 1 { // stands for 65,536, which does not fit in 16 bits
		return 1 << 16
	}
	return size
}

// salts returns the two numbers that mark the frames of the current WAL. They change when it restarts.
func (s State) salts() [2]uint32 { return bigEndianPair(s[saltsOffset:]) }

// restarted returns the state of the same database with an empty WAL.
func (s State) restarted() State {
	binary.NativeEndian.PutUint32(s[framesOffset:], 0)
	binary.BigEndian.PutUint32(s[saltsOffset:], s.salts()[0]+1)
	binary.BigEndian.PutUint32(s[saltsOffset+4:], rand.Uint32())
	sum := addToChecksum([2]uint32{}, s[:checksumOffset])
	binary.NativeEndian.PutUint32(s[checksumOffset:], sum[0])
	binary.NativeEndian.PutUint32(s[checksumOffset+4:], sum[1])
	copy(s[headerBytes/2:], s[:headerBytes/2])
	return s
}

// addToChecksum implements https://sqlite.org/fileformat2.html#checksum_algorithm, for a file of this host.
func addToChecksum(sum [2]uint32, data []byte) [2]uint32 {
	for ; len(data) > 0; data = data[8:] {
		sum[0] += binary.NativeEndian.Uint32(data) + sum[1]
		sum[1] += binary.NativeEndian.Uint32(data[4:]) + sum[0]
	}
	return sum
}

// endsLike reports whether the WAL ends with the same frame in both states. It compares the number of frames, the
// size of the database, the last frame's checksum and the salts. The other fields can change without a commit, when
// SQLite rebuilds the index after a crash.
func (s State) endsLike(other State) bool {
	return bytes.Equal(s[framesOffset:checksumOffset], other[framesOffset:checksumOffset])
}

// isSettled reports whether the two copies of the header are present and equal.
func (s State) isSettled() bool {
	return s != (State{}) && bytes.Equal(s[:headerBytes/2], s[headerBytes/2:])
}

// settledState returns a state that no commit is in the middle of writing.
func (c *Copy) settledState(ctx context.Context) (State, error) {
	for ctx.Err() == nil {
		s, err := c.State()
		if err != nil || s.isSettled() {
			return s, err
		}

		// Begin a read, for which SQLite waits for the writer or, if that has crashed, repairs the index.
		db := connect(c.Path())
		_, err = db.Exec(beginRead)
		_ = db.Close()
		if err := cmp.Or(unlessBusy(err), c.Verify()); err != nil {
			return s, err
		}
	}
	return State{}, context.Cause(ctx)
}

func (c *Copy) checkpointedFrames() int { return c.indexField(backfillOffset) }

// checkpointedState returns the current state, and how many of its frames are checkpointed. It does not wait for a
// commit that is writing the header. If that restarts the WAL, the number is zero.
func (c *Copy) checkpointedState() (s State, frames int, err error) {
	s, err = c.State()
	var second State
	copy(second[:], s[headerBytes/2:])
	if err != nil || s.salts() != second.salts() {
		return s, 0, err
	}
	return s, min(c.checkpointedFrames(), s.WALFrames(), second.WALFrames()), nil
}

func (c *Copy) indexField(offset int64) int {
	var field [4]byte
	_, _ = c.index.ReadAt(field[:], offset)
	return int(binary.NativeEndian.Uint32(field[:]))
}

// activity is the header with the read marks. It changes at the first read or commit of any connection after a commit.
type activity [readMarksEnd]byte

func (c *Copy) readActivity() (a activity) {
	_, _ = c.index.ReadAt(a[:], 0)
	return a
}

// invalidate makes every connection to a database fail, so that an application cannot continue to write to a copy
// whose commits are no longer stored. Deleting the files is not enough, because SQLite would accept writes to a deleted
// file. Truncating the database or the index would crash an application that has mapped them.
//
// The caller must call closeFiles, even after an error. The files stay open until then, because closing a file drops
// this process's locks on it.
//
// In rare cases, open connections can go on writing; see [fillHashTables].
func invalidate(dir Dir) (closeFiles func(), err error) {
	var files []*os.File
	closeFiles = func() {
		for _, file := range files {
			_ = file.Close()
		}
	}

	// Erase the headers of all three files. The next transaction then finds that the file is not a database.
	var failures []error
	for _, path := range []string{dir.walPath(), dir.Path(), dir.indexPath()} {
		if !isOwnFile(path) {
			continue
		}
		file, err := os.OpenFile(path, os.O_WRONLY, 0)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return closeFiles, err
		}
		files = append(files, file)

		if path == dir.indexPath() {
			err = invalidateIndex(file)
		} else {
			_, err = file.WriteAt(make([]byte, headerBytes), 0)
		}
		failures = append(failures, err)
	}

	// Empty the WAL, which SQLite never maps. A checkpoint in progress could otherwise restore the database's header
	// from it. This comes last, when queries can no longer look up frames.
	if isOwnFile(dir.walPath()) {
		failures = append(failures, os.Truncate(dir.walPath(), 0))
	}
	return closeFiles, errors.Join(failures...)
}

// holdSpace returns a function that frees the space of an invalidated database, even after it has been deleted. A
// connection that the application keeps would otherwise keep that space. Freeing takes up to a second per gigabyte.
func holdSpace(dir Dir) (free func()) {
	if !isOwnFile(dir.Path()) {
		return func() {}
	}
	database, err := os.OpenFile(dir.Path(), os.O_WRONLY, 0)
	if err != nil {
		return func() {}
	}
	return func() {
		freeBlocks(database)
		_ = database.Close()
	}
}

// destroy invalidates a database that this process has not attached, and frees its space.
func destroy(dir Dir) error {
	closeFiles, err := invalidate(dir)
	closeFiles()
	free := holdSpace(dir)
	free()
	return err
}

// invalidateIndex makes both a transaction in progress and all later transactions fail.
func invalidateIndex(index *os.File) error {
	fillErr := fillHashTables(index)
	eraseErr := eraseIndexHeader(index)
	return errors.Join(fillErr, eraseErr)
}

// eraseIndexHeader makes later transactions fail. It spares the beginning of the header, with the number of frames. A
// rollback visits every frame above that number, and assumes that the frame's block of the index is mapped. With a
// lower number, SQLite would crash on an unmapped block.
func eraseIndexHeader(index *os.File) error {
	_, err := index.WriteAt(make([]byte, headerBytes-pagesOffset), pagesOffset)
	return err
}

// fillHashTables makes a transaction in progress fail, although it does not read the header again. It marks every slot
// of the index's hash tables as used, so that the transaction finds none for its frames.
//
// Limitation: the transaction escapes if its next frame begins a block of the index, because SQLite then clears that
// block. That is one frame in 4,096, and the first frame after a restart of the WAL. Its commit
// repairs the index, so open connections can go on writing. Those writes are never stored, and no response acknowledges
// them.
func fillHashTables(index *os.File) error {
	info, err := index.Stat()
	if err != nil {
		return err
	}
	usedSlot := binary.NativeEndian.AppendUint16(nil, 1) // a free slot is 0
	table := bytes.Repeat(usedSlot, hashTableBytes/len(usedSlot))
	for offset := int64(blockBytes - hashTableBytes); offset < info.Size(); offset += blockBytes {
		if _, err := index.WriteAt(table, offset); err != nil {
			return err
		}
	}
	return nil
}
