package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Log is a log that is open for writing. Call only one of Append, Preallocate and
// TruncateBefore at a time. Read and Bytes are safe for concurrent use, also with the others.
//
// Two goroutines run in the background (preallocate.go). prepareLoop creates the next segment and deletes old
// ones, and markerLoop updates the marker file, which names a record that is known to be durable.
type Log struct {
	files    FS
	markFile File
	id       uint64 // random; every block's checksum depends on it

	// nextBlock is the next free block in the current segment, which is the last of live.
	// lastRecord is the number and the checksum of the newest record.
	nextBlock  uint32
	lastRecord link
	// buffer is where records are encoded.
	buffer []byte

	// createMu is held while a segment is created, or moved from preallocated to live.
	createMu sync.Mutex
	mu       sync.RWMutex
	// live are the segments that may contain records, in ascending order. preallocated are the
	// empty ones that follow. mu guards both. Appending to live or changing preallocated also
	// requires createMu.
	live, preallocated []*segment
	// firstNeeded is the number of the first segment that must not be deleted.
	firstNeeded atomic.Uint32

	// sharedLastRecord is a copy of lastRecord that markerLoop can read concurrently.
	sharedLastRecord atomic.Pointer[link]
	// failure is the first failure, after which nothing is written.
	failure atomic.Pointer[error]

	// prepare wakes prepareLoop, appended wakes markerLoop.
	prepare, appended, stop chan struct{}
	wg                      sync.WaitGroup
}

const (
	// maxMarkerDelay is the time from a record until the marker is written.
	maxMarkerDelay = 200 * time.Millisecond
	// reserveBlocks is the space that [Log.Preallocate] leaves in a segment for short records
	// that are appended without it.
	reserveBlocks  = 32
	maxRecordBytes = 1 << 30
	// maxReusedBuffer limits the buffer that is reused for the next record.
	maxReusedBuffer = 1 << 20
)

// Create creates a log with one record in an empty directory, and returns when it is durable. Use
// [Scan] and [Open] to open it.
func Create(files FS, payload []byte) error {
	id := rand.Uint64()             // only distinguishes logs, so it need not be secret
	parts := partsFor(len(payload)) // the number of blocks
	const firstSegment = 1
	seg, err := createSegment(files, id, firstSegment, max(minBlocks, firstRecordBlock+parts))
	if err != nil {
		return err
	}

	raw, sum := encodeRecord(nil, seg.seed, firstRecordBlock, link{}, payload) // it has no previous record
	_, err = seg.file.WriteAt(raw, firstRecordBlock*blockBytes)
	if err == nil {
		err = seg.file.Sync()
	}

	err = errors.Join(err, seg.file.Close())
	if err != nil {
		return fmt.Errorf("write the first record: %w", err)
	}

	f, err := files.Create(MarkerName)
	if err != nil {
		return fmt.Errorf("write the durable marker: %w", err)
	}

	_, err = f.WriteAt(durableMarker{id, link{number: 1, sum: sum}}.encode(), 0)
	if err == nil {
		err = f.Sync()
	}

	err = errors.Join(err, f.Close(), files.Sync())
	if err != nil {
		return fmt.Errorf("write the durable marker: %w", err)
	}
	return nil
}

// Open opens a scanned log for writing. It takes ownership of scanned, which must not be used
// afterwards. It zeroes an incomplete record that a crash has left, and makes the others durable.
// If the log is corrupt, it closes scanned and returns the [*CorruptError].
func Open(scanned *ScannedLog) (*Log, error) {
	if scanned.Corruption != nil {
		return nil, errors.Join(scanned.Corruption, scanned.Close())
	}
	if err := scanned.repair(); err != nil {
		return nil, errors.Join(err, scanned.Close())
	}
	if err := scanned.persist(); err != nil {
		return nil, errors.Join(fmt.Errorf("sync the recovered log: %w", err), scanned.Close())
	}

	// scanned.end is the block after the last complete record. Any later segments are empty.
	l := &Log{
		files:        scanned.files,
		markFile:     scanned.markFile,
		id:           scanned.mark.id,
		nextBlock:    scanned.end.block,
		lastRecord:   scanned.lastRecord,
		live:         slices.Clone(scanned.segments[:scanned.end.segment+1]),
		preallocated: slices.Clone(scanned.segments[scanned.end.segment+1:]),
		prepare:      make(chan struct{}, 1),
		appended:     make(chan struct{}, 1),
		stop:         make(chan struct{}),
	}
	l.sharedLastRecord.Store(&scanned.lastRecord)
	wakeup.Signal(l.prepare)
	l.wg.Go(l.prepareLoop)
	l.wg.Go(l.markerLoop)
	return l, nil
}

// repair removes what a crash has left: it zeroes the blocks of an incomplete ("torn") record, and deletes the
// temporary files of segments that were being created.
func (scanned *ScannedLog) repair() error {
	if scanned.torn != nil {
		seg := scanned.segments[scanned.torn.at.segment]
		zeros := make([]byte, int64(scanned.torn.parts)*blockBytes)
		if _, err := seg.file.WriteAt(zeros, int64(scanned.torn.at.block)*blockBytes); err != nil {
			return fmt.Errorf("remove an unfinished record: %w", err)
		}
	}

	names, err := scanned.files.List()
	if err != nil {
		return fmt.Errorf("list the segments: %w", err)
	}

	for _, name := range names {
		if strings.HasSuffix(name, unfinishedSuffix) {
			if err := scanned.files.Remove(name); err != nil {
				return fmt.Errorf("remove an unfinished segment: %w", err)
			}
		}
	}
	return nil
}

// persist makes the log durable as it was scanned and repaired. The last writes of a process that
// crashed may be only in the page cache.
func (scanned *ScannedLog) persist() error {
	if scanned.lastRecord.number > scanned.mark.newest.number {
		// The marker does not vouch for the last record, so its sync may have failed. Linux then keeps the data
		// readable, but no later sync writes it to the disk. Writing the same bytes again fixes that.
		file := scanned.segments[scanned.end.segment].file
		raw := make([]byte, int64(scanned.lastParts)*blockBytes)
		at := int64(scanned.end.block-scanned.lastParts) * blockBytes
		if _, err := file.ReadAt(raw, at); err != nil {
			return err
		}
		if _, err := file.WriteAt(raw, at); err != nil {
			return err
		}
	}

	for _, seg := range scanned.segments[scanned.end.segment:] {
		if err := seg.file.Sync(); err != nil {
			return err
		}
	}
	return scanned.files.Sync()
}

// fail records err if it is the first failure, and returns the first failure.
func (l *Log) fail(err error) error {
	l.failure.CompareAndSwap(nil, &err)
	return *l.failure.Load()
}

// Append writes a record, and returns the position of its payload when the record is durable.
// After an error, the record may have been written or not, and all later calls fail.
func (l *Log) Append(payload []byte) (PayloadPosition, error) {
	if err := l.failure.Load(); err != nil {
		return PayloadPosition{}, *err
	}
	if len(payload) > maxRecordBytes {
		return PayloadPosition{}, l.fail(fmt.Errorf("record of %d bytes exceeds the limit of %d",
			len(payload), maxRecordBytes))
	}
	// Switch to the next segment if the record does not fit in the current one.
	if err := l.rotate(partsFor(len(payload))); err != nil {
		return PayloadPosition{}, l.fail(err)
	}

	seg := l.current()
	raw, sum := encodeRecord(l.buffer[:0], seg.seed, l.nextBlock, l.lastRecord, payload)
	l.buffer = raw
	if cap(raw) > maxReusedBuffer {
		l.buffer = nil
	}

	_, err := seg.file.WriteAt(raw, int64(l.nextBlock)*blockBytes)
	if err == nil {
		err = seg.file.Sync()
	}
	if err != nil {
		return PayloadPosition{}, l.fail(fmt.Errorf("write %s: %w", segmentName(seg.number), err))
	}

	// An offset counts only the content of blocks, not their headers. The payload follows the record's header.
	at := PayloadPosition{seg.number, l.nextBlock*contentBytes + recordHeader}
	l.nextBlock += uint32(len(raw) / blockBytes)
	l.lastRecord = link{l.lastRecord.number + 1, sum}
	newest := l.lastRecord
	l.sharedLastRecord.Store(&newest)
	wakeup.Signal(l.appended)
	return at, nil
}

// current returns the segment to which records are appended.
func (l *Log) current() *segment {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.live[len(l.live)-1]
}

// Read returns size bytes of a payload, starting at a position. If the segment was deleted, the
// error is [fs.ErrNotExist].
func (l *Log) Read(at PayloadPosition, size int) ([]byte, error) {
	l.mu.RLock()
	i := int(at.Segment) - int(l.live[0].number) // segments have consecutive numbers
	if i < 0 || i >= len(l.live) {
		l.mu.RUnlock()
		return nil, fs.ErrNotExist
	}
	seg := l.live[i]
	l.mu.RUnlock()
	b, err := seg.read(at.Offset, size)
	if errors.Is(err, fs.ErrClosed) { // the segment was deleted just now
		return nil, fs.ErrNotExist
	}
	return b, err
}

// Bytes returns the size of all segments.
func (l *Log) Bytes() int64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	size := int64(0)
	for _, list := range [][]*segment{l.live, l.preallocated} {
		for _, seg := range list {
			size += int64(seg.blocks) * blockBytes
		}
	}
	return size
}

// Close waits for all goroutines, writes the marker, and closes the files.
func (l *Log) Close() error {
	close(l.stop)
	l.wg.Wait()
	errs := []error{l.writeMarker(), l.markFile.Close()}
	for _, seg := range append(l.live, l.preallocated...) {
		errs = append(errs, seg.file.Close())
	}
	return errors.Join(errs...)
}
