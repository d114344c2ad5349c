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
type Log struct {
	files    FS
	markFile File
	id       uint64

	// block is the next free block in the current segment, which is the last of live.
	// lastRecord is the newest record.
	block      uint32
	lastRecord link
	// batch is the buffer in which records are encoded.
	batch []byte

	// creating is held while a segment is created, or moved from preallocated to live.
	creating sync.Mutex
	mu       sync.RWMutex
	// live are the segments that may contain records, in ascending order. preallocated are the
	// empty ones that follow. mu guards both. Appending to live or changing preallocated also
	// requires the creating mutex.
	live, preallocated []*segment
	// firstNeeded is the number of the first segment that must not be deleted.
	firstNeeded atomic.Uint32

	// newest is the newest durable record.
	newest atomic.Pointer[link]
	// failed is the first failure, after which nothing is written.
	failed atomic.Pointer[error]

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
	id := rand.Uint64() // only distinguishes logs, so it need not be secret
	parts := partsFor(len(payload))
	seg, err := createSegment(files, id, 1, max(minBlocks, parts+1))
	if err != nil {
		return err
	}

	raw, sum := encodeRecord(nil, seg.seed, 1, link{}, payload)
	_, err = seg.file.WriteAt(raw, blockBytes)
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

	_, err = f.WriteAt(durableMarker{id, link{1, sum}}.encode(), 0)
	if err == nil {
		err = f.Sync()
	}

	err = errors.Join(err, f.Close(), files.Sync())
	if err != nil {
		return fmt.Errorf("write the durable marker: %w", err)
	}
	return nil
}

// Open opens a scanned log for writing. It takes ownership of v, which must not be used
// afterwards. It zeroes an incomplete record that a crash has left, and makes the others durable.
// If the log is corrupt, it closes v and returns the [*CorruptError].
func Open(v *ScannedLog) (*Log, error) {
	if v.Corruption != nil {
		return nil, errors.Join(v.Corruption, v.Close())
	}
	if err := v.repair(); err != nil {
		return nil, errors.Join(err, v.Close())
	}
	if err := v.persist(); err != nil {
		return nil, errors.Join(fmt.Errorf("sync the recovered log: %w", err), v.Close())
	}

	l := &Log{
		files:        v.files,
		markFile:     v.markFile,
		id:           v.mark.id,
		block:        v.end.block,
		lastRecord:   v.lastRecord,
		live:         slices.Clone(v.segments[:v.end.segment+1]),
		preallocated: slices.Clone(v.segments[v.end.segment+1:]),
		prepare:      make(chan struct{}, 1),
		appended:     make(chan struct{}, 1),
		stop:         make(chan struct{}),
	}
	l.newest.Store(&v.lastRecord)
	wakeup.Signal(l.prepare)
	l.wg.Go(l.prepareLoop)
	l.wg.Go(l.markerLoop)
	return l, nil
}

// repair zeroes an incomplete record, and deletes segments that were not renamed yet.
func (v *ScannedLog) repair() error {
	if v.torn != nil {
		seg := v.segments[v.torn.at.segment]
		zeros := make([]byte, int64(v.torn.parts)*blockBytes)
		if _, err := seg.file.WriteAt(zeros, int64(v.torn.at.block)*blockBytes); err != nil {
			return fmt.Errorf("remove an unfinished record: %w", err)
		}
	}

	names, err := v.files.List()
	if err != nil {
		return fmt.Errorf("list the segments: %w", err)
	}

	for _, name := range names {
		if strings.HasSuffix(name, unfinishedSuffix) {
			if err := v.files.Remove(name); err != nil {
				return fmt.Errorf("remove an unfinished segment: %w", err)
			}
		}
	}
	return nil
}

// persist makes the log durable as it was scanned and repaired. The last writes of a process that
// crashed may be only in the page cache.
func (v *ScannedLog) persist() error {
	if v.lastRecord.number > v.mark.newest.number {
		// If the record's sync failed, Linux considers its pages clean until they are written again.
		file := v.segments[v.end.segment].file
		raw := make([]byte, int64(v.lastParts)*blockBytes)
		at := int64(v.end.block-v.lastParts) * blockBytes
		if _, err := file.ReadAt(raw, at); err != nil {
			return err
		}
		if _, err := file.WriteAt(raw, at); err != nil {
			return err
		}
	}

	for _, seg := range v.segments[v.end.segment:] {
		if err := seg.file.Sync(); err != nil {
			return err
		}
	}
	return v.files.Sync()
}

// fail records err if it is the first failure, and returns the first failure.
func (l *Log) fail(err error) error {
	l.failed.CompareAndSwap(nil, &err)
	return *l.failed.Load()
}

// Append writes a record, and returns the position of its payload when the record is durable.
// After an error, the record may have been written or not, and all later calls fail.
func (l *Log) Append(payload []byte) (PayloadPosition, error) {
	if err := l.failed.Load(); err != nil {
		return PayloadPosition{}, *err
	}
	if len(payload) > maxRecordBytes {
		return PayloadPosition{}, l.fail(fmt.Errorf("record of %d bytes exceeds the limit of %d",
			len(payload), maxRecordBytes))
	}
	if err := l.rotate(partsFor(len(payload))); err != nil {
		return PayloadPosition{}, l.fail(err)
	}

	seg := l.current()
	raw, sum := encodeRecord(l.batch[:0], seg.seed, l.block, l.lastRecord, payload)
	l.batch = raw
	if cap(raw) > maxReusedBuffer {
		l.batch = nil
	}

	_, err := seg.file.WriteAt(raw, int64(l.block)*blockBytes)
	if err == nil {
		err = seg.file.Sync()
	}
	if err != nil {
		return PayloadPosition{}, l.fail(fmt.Errorf("write %s: %w", segmentName(seg.number), err))
	}

	at := PayloadPosition{seg.number, l.block*contentBytes + recordHeader}
	l.block += uint32(len(raw) / blockBytes)
	l.lastRecord = link{l.lastRecord.number + 1, sum}
	newest := l.lastRecord
	l.newest.Store(&newest)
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
	i := int(at.Segment) - int(l.live[0].number)
	if i < 0 || i >= len(l.live) {
		l.mu.RUnlock()
		return nil, fs.ErrNotExist
	}
	seg := l.live[i]
	l.mu.RUnlock()
	b, err := seg.read(at.Offset, size)
	if errors.Is(err, fs.ErrClosed) {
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
