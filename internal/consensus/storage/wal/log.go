package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Log is a log that is open for writing. Call only one of Append, Preallocate and
// TruncateBefore at a time. Read and Bytes are safe for concurrent use, also with the others.
//
// The log is a series of preallocated files, the "segments", which consist of blocks of 512 bytes. Each record takes
// whole blocks of one segment. A separate file, the "marker", names a recent record that is known to be durable, so
// that the next start notices if the disk has lost the end of the log.
//
// Two goroutines run in the background (preallocate.go). prepareLoop creates the next segment and deletes old ones, and
// markerLoop updates the marker.
type Log struct {
	files      FS
	markerFile File
	id         uint64 // random; every block's checksum depends on it

	segments *segmentSet
	// firstNeeded is the number of the first segment that must not be deleted.
	firstNeeded atomic.Uint32
	// nextBlock is the next free block in the current segment.
	nextBlock uint32
	// buffer is where records are encoded.
	buffer []byte

	// lastRecord identifies the newest record. Append writes it, and markerLoop reads it.
	lastRecord atomic.Pointer[recordID]
	// failure is the first failure, after which nothing is written.
	failure atomic.Pointer[error]

	// prepare wakes prepareLoop, appended wakes markerLoop.
	prepare, appended, stop chan struct{}
	wg                      sync.WaitGroup
}

const (
	// maxMarkerDelay is the time from an append until the marker is updated.
	maxMarkerDelay = 200 * time.Millisecond
	// reserveBlocks is the extra space that [Log.Preallocate] leaves in a segment, so that short records fit without a
	// call of Preallocate.
	reserveBlocks  = 32
	maxRecordBytes = 1 << 30
	// maxReusedBuffer limits the buffer that is reused for the next record.
	maxReusedBuffer = 1 << 20
)

// Create creates a log with one record in an empty directory, and returns when it is durable. Use
// [Scan] and [Open] to open it.
func Create(files FS, payload []byte) error {
	id := rand.Uint64() // only distinguishes logs, so it need not be secret
	blocks := blocksFor(len(payload))
	const firstSegment = 1
	seg, err := createSegment(files, id, firstSegment, max(minBlocks, firstRecordBlock+blocks))
	if err != nil {
		return err
	}

	noPrevious := recordID{} // each record's checksum is chained to that of the previous record
	raw, sum := encodeRecord(nil, seg.seed, firstRecordBlock, noPrevious, payload)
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

	firstRecord := recordID{number: 1, sum: sum}
	_, err = f.WriteAt(durableMarker{id, firstRecord}.encode(), 0)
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

	// Appends continue at end, just after the last record. end.segment is an index into scanned.segments. The segments
	// after that one were preallocated, and are still empty.
	end := scanned.lastExtent.end()
	segments := &segmentSet{
		files:        scanned.files,
		id:           scanned.marker.id,
		live:         slices.Clone(scanned.segments[:end.segment+1]),
		preallocated: slices.Clone(scanned.segments[end.segment+1:]),
	}
	l := &Log{
		files:      scanned.files,
		markerFile: scanned.markerFile,
		id:         scanned.marker.id,
		segments:   segments,
		nextBlock:  end.block,
		prepare:    make(chan struct{}, 1),
		appended:   make(chan struct{}, 1),
		stop:       make(chan struct{}),
	}
	l.lastRecord.Store(&scanned.lastRecord)
	wakeup.Signal(l.prepare)
	l.wg.Go(l.prepareLoop)
	l.wg.Go(l.markerLoop)
	return l, nil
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
	if err := l.rotateIfFull(blocksFor(len(payload))); err != nil {
		return PayloadPosition{}, l.fail(err)
	}

	seg := l.segments.current()
	previous := *l.lastRecord.Load()
	raw, sum := encodeRecord(l.buffer[:0], seg.seed, l.nextBlock, previous, payload)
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
	at := PayloadPosition{Segment: seg.number, Offset: l.nextBlock*contentBytes + recordHeader}
	l.nextBlock += uint32(len(raw) / blockBytes)
	l.lastRecord.Store(&recordID{number: previous.number + 1, sum: sum})
	wakeup.Signal(l.appended)
	return at, nil
}

// Read returns size bytes of a payload, starting at a position. If the segment was deleted, the
// error is [fs.ErrNotExist].
func (l *Log) Read(at PayloadPosition, size int) ([]byte, error) {
	seg, ok := l.segments.find(at.Segment)
	if !ok {
		return nil, fs.ErrNotExist
	}
	b, err := seg.read(at.Offset, size)
	if errors.Is(err, fs.ErrClosed) { // the segment was deleted just now
		return nil, fs.ErrNotExist
	}
	return b, err
}

// Bytes returns the size of all segments.
func (l *Log) Bytes() int64 {
	return l.segments.bytes()
}

// Close waits for all goroutines, writes the marker, and closes the files.
func (l *Log) Close() error {
	close(l.stop)
	l.wg.Wait()
	return errors.Join(l.writeMarker(), l.markerFile.Close(), l.segments.close())
}
