package local

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"time"
)

// Only what the application commits to the WAL is captured, so any other change to the files must fail the copy.
//
// A checkpoint writes to the database file, and so does an application that copies a backup over it. Only the content
// tells them apart. So there is one rule: the file may change only as the WAL's checkpointed frames explain. The copy
// has a checksum of each page, and compares the file with those whenever its size or time has changed.
//
// That needs the frames. So before the copy gives up a reader, which may let the WAL restart, it verifies the file.

// ErrBypassed means that the application has written to a place from which no commit is captured.
var ErrBypassed = errors.New("the application must change only the latest file that it was given, " +
	"and only through SQLite, in WAL mode with shared memory; " +
	`to restore a backup, use SQLite's backup API or "leasenode database import"`)

const (
	// sampledPages is how many pages are compared after the copy's own checkpoint, besides those that it has written.
	// Reading them all would make every write cost in proportion to the database. A checkpoint takes milliseconds, so
	// an overwrite that ends during one is rare, and differs from the latest commits in the pages that those have written.
	sampledPages = 256
	allPages     = math.MaxUint32

	readBufferBytes = 128 << 10
	// timeResolution is that of the coarsest file systems.
	timeResolution = 2 * time.Second
)

// verifiedFile is what the database file was last found to be.
type verifiedFile struct {
	checksums
	pageSize int64
	stamp    fileStamp
	// The checksums include this many frames, of the WAL with these salts.
	frames int
	salts  [2]uint32
	rounds uint32
	err    error // of the first verification that has failed
}

// fileStamp changes with every write to a file.
type fileStamp struct {
	size, modified int64
	changed        int64 // also with the file's metadata, and no program can set it back as "cp -p" does with modified
}

func stampOf(info os.FileInfo) fileStamp {
	return fileStamp{size: info.Size(), modified: info.ModTime().UnixNano(), changed: changeTime(info)}
}

func hasChanged(before, now os.FileInfo) bool {
	return now.Size() != before.Size() || !now.ModTime().Equal(before.ModTime())
}

// Verify fails if the application has changed a file other than through SQLite. After a checkpoint by the application,
// or a change of the file's time, it reads the whole database.
func (c *Copy) Verify() error {
	return c.verify(c.Path(), c.walPath(), c.indexPath())
}

// Used reports whether the application has ever read the database through the WAL index. If not, it either needs no
// database, or uses another file.
func (c *Copy) Used() bool {
	if !c.used.Load() && c.readActivity() != c.unused {
		c.used.Store(true)
	}
	return c.used.Load()
}

func (c *Copy) verify(paths ...string) error {
	for _, path := range paths {
		current, err := os.Stat(path)
		if err != nil {
			return err
		}
		switch {
		case !os.SameFile(current, c.files[path]):
			err = fmt.Errorf("%s was replaced; %w", path, ErrBypassed)
		case path == c.Path():
			err = c.verifyDatabase(stampOf(current))
		case path == c.walPath():
			err = c.verifyWAL(current.Size())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// verifyWAL records the size of the WAL's file, and fails if that has lost committed frames.
func (c *Copy) verifyWAL(size int64) error {
	if size >= c.walFileBytes.Swap(size) {
		return nil
	}
	before, err := c.State()
	if err != nil {
		return err
	}
	wal, err := os.Stat(c.walPath())
	if err != nil {
		return err
	}
	after, err := c.State() // SQLite restarts the WAL before it truncates the file
	if err == nil && before == after && before.isSettled() && wal.Size() < before.walBytes() {
		return fmt.Errorf("%s was truncated; %w", c.walPath(), ErrBypassed)
	}
	return err
}

func (c *Copy) verifyDatabase(stamp fileStamp) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if stamp == c.file.stamp {
		return c.file.err
	}
	return c.verifyContentLocked(allPages)
}

// verifyContent is for a reader that is about to end.
func (c *Copy) verifyContent() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.verifyContentLocked(allPages)
}

// verifyAround verifies the database file before and after one of the copy's own checkpoints.
func (c *Copy) verifyAround(checkpoint func() error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.verifyContentLocked(allPages); err != nil {
		return err
	}
	err := checkpoint()
	return cmp.Or(c.verifyContentLocked(sampledPages), err)
}

// verifyContentLocked compares about limit pages if the file has changed.
func (c *Copy) verifyContentLocked(limit uint32) error {
	if c.file.err == nil {
		c.file.err = c.compareIfChangedLocked(limit)
	}
	return c.file.err
}

func (c *Copy) compareIfChangedLocked(limit uint32) error {
	info, err := c.database.Stat()
	if err != nil {
		return err
	}
	if stampOf(info) == c.file.stamp {
		if !c.hasUnverifiedFramesLocked() {
			return nil
		}
		limit = sampledPages
	}
	c.file.rounds++
	return c.compareLocked(func(pages comparison) []uint32 { return pages.sample(limit, c.file.rounds) })
}

func (c *Copy) hasUnverifiedFramesLocked() bool {
	state, frames, err := c.checkpointedState()
	return err != nil || frames > c.file.framesIn(state)
}

// framesIn returns how many frames of the WAL the checksums include.
func (f *verifiedFile) framesIn(state State) int {
	if state.salts() != f.salts {
		return 0
	}
	return f.frames
}

// beginVerifying completes the checksums of a copy that is being attached.
func (c *Copy) beginVerifying(state State) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.file.pageSize = state.pageSize()
	c.file.resize(uint32(c.files[c.Path()].Size() / state.pageSize()))
	c.file.set(1, unknownSum) // it has the journal mode
	c.file.stamp = stampOf(c.files[c.Path()])
	return c.compareLocked(func(pages comparison) []uint32 {
		if len(pages.replaced) > 0 { // the application has used a new database before
			return pages.sample(allPages, 0)
		}
		return pages.unknownPages()
	})
}

// compareLocked fails unless the selected pages of the database file are as the checkpoints so far may have left them.
func (c *Copy) compareLocked(selectPages func(comparison) []uint32) error {
	if err := c.renewStampLocked(); err != nil {
		return err
	}
	wal, err := os.Open(c.walPath())
	if err != nil {
		return err
	}
	defer wal.Close()

	pages := c.file.compare()
	if err := c.expectCheckpointedLocked(wal, pages); err != nil {
		return fmt.Errorf("read %s: %w", wal.Name(), err)
	}
	if err := c.observeLocked(pages, selectPages(pages)); err != nil || len(pages.differs) == 0 {
		return err
	}

	// Look at the index again, because a checkpoint may have begun meanwhile.
	inProgress := c.indexField(backfillAttemptedOffset) - c.file.frames
	state, err := c.State()
	if err != nil {
		return err
	}
	source := pageSource{state: state, wal: wal}
	var later []frameHeader
	for frame := c.file.framesIn(state); frame < state.WALFrames(); frame++ {
		header, err := source.readHeader(frame)
		if err != nil {
			return fmt.Errorf("read %s: %w", wal.Name(), err)
		}
		later = append(later, header)
	}
	if number := pages.unexplained(later, inProgress); number != 0 {
		return fmt.Errorf("%s was overwritten: page %d has changed without a commit; %w", c.Path(), number, ErrBypassed)
	}
	return nil
}

// renewStampLocked sets the file's time back. Times are coarse, so the next write might otherwise leave it as it is.
func (c *Copy) renewStampLocked() error {
	info, err := c.database.Stat()
	if err != nil {
		return err
	}
	earlier := info.ModTime().Add(-timeResolution).Truncate(timeResolution)
	if err := os.Chtimes(c.Path(), time.Time{}, earlier); err != nil {
		return err
	}
	info, err = c.database.Stat()
	if err != nil {
		return err
	}
	c.file.stamp = stampOf(info)
	c.file.stamp.modified = earlier.UnixNano() // even if a write has come in between
	return nil
}

// expectCheckpointedLocked applies the frames that were checkpointed since the last comparison.
func (c *Copy) expectCheckpointedLocked(wal *os.File, pages comparison) error {
	state, checkpointed, err := c.checkpointedState()
	first := c.file.framesIn(state)
	c.file.salts, c.file.frames = state.salts(), max(first, checkpointed)
	if err != nil || checkpointed <= first {
		return err
	}
	source := pageSource{state: state, wal: wal}
	size := source.frameOffset(checkpointed) - source.frameOffset(first)
	input := bufio.NewReaderSize(io.NewSectionReader(wal, source.frameOffset(first), size), int(min(size, readBufferBytes)))
	data := make([]byte, frameHeaderBytes+state.pageSize())
	for frame := first; frame < checkpointed; frame++ {
		if _, err := io.ReadFull(input, data); err != nil {
			return err
		}
		header, err := source.parseHeader(frame, data)
		if err != nil {
			return err
		}
		pages.expect(header, pageSum(data[frameHeaderBytes:]))
	}
	return nil
}

// observeLocked reads pages of the database file, consecutive ones together.
func (c *Copy) observeLocked(pages comparison, numbers []uint32) error {
	size := int(c.file.pageSize)
	buffer := make([]byte, min(len(numbers)*size, readBufferBytes))
	for len(numbers) > 0 {
		run := 1
		for run < min(len(numbers), len(buffer)/size) && numbers[run] == numbers[run-1]+1 {
			run++
		}
		if err := readPages(c.database, buffer[:run*size], int64(numbers[0]-1)*int64(size)); err != nil {
			return err
		}
		for i, number := range numbers[:run] {
			pages.observe(number, pageSum(buffer[i*size:][:size]))
		}
		numbers = numbers[run:]
	}
	return nil
}
