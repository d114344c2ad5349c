package wal

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file keeps slow work out of [Log.Append]. The log is a series of files, its segments. Two loops run in the
// background:
//
//   - prepareLoop creates the next segment before the current one is full, and deletes the segments that are no longer
//     needed.
//   - markerLoop updates the "marker", a small file that names the newest durable record. With it, the next start can
//     tell whether the end of the log was lost.

// rotateIfFull switches to the next segment if the current one has no space for a record of recordBlocks blocks.
func (l *Log) rotateIfFull(recordBlocks uint32) error {
	if recordBlocks <= l.segments.current().blocks-l.nextBlock {
		return nil
	}
	if err := l.segments.advance(recordBlocks); err != nil {
		return err
	}
	l.nextBlock = firstRecordBlock
	wakeup.Signal(l.prepare)
	return nil
}

// Preallocate allocates the disk space for a record of size bytes. It also leaves reserveBlocks for short
// records, such as votes, that must be written even if the disk is full. If it fails, nothing has changed, and
// the log can still be used.
func (l *Log) Preallocate(size int) error {
	recordBlocks := blocksFor(size)
	if recordBlocks+reserveBlocks <= l.segments.current().blocks-l.nextBlock {
		return nil
	}
	return l.segments.createNext(recordBlocks)
}

// TruncateBefore allows the log to delete all segments before the given one, except for the
// current one. prepareLoop deletes them in order.
func (l *Log) TruncateBefore(before uint32) {
	if before > l.firstNeeded.Load() {
		l.firstNeeded.Store(before)
		wakeup.Signal(l.prepare)
	}
}

// prepareLoop preallocates the next segment and deletes old ones. If preallocating fails,
// rotateIfFull or Preallocate tries again.
func (l *Log) prepareLoop() {
	for {
		select {
		case <-l.stop:
			return
		case <-l.prepare:
		}
		_ = l.segments.createNext(0) // no record is waiting, so any size will do
		for more := true; more; {
			more = l.removeOldest()
		}
	}
}

// removeOldest deletes the oldest segment if it is not needed, and reports whether there may be
// more. Each deletion is durable before the next one, so that there is never a gap.
func (l *Log) removeOldest() bool {
	oldest, ok := l.segments.popBefore(l.firstNeeded.Load())
	if !ok {
		return false
	}
	err := errors.Join(l.files.Remove(segmentName(oldest.number)), l.files.Sync(), oldest.file.Close())
	if err != nil {
		_ = l.fail(fmt.Errorf("remove %s: %w", segmentName(oldest.number), err))
	}
	return err == nil
}

// markerLoop writes the marker maxMarkerDelay after an append. That one write also covers the appends in between.
func (l *Log) markerLoop() {
	for {
		select {
		case <-l.stop:
			return
		case <-l.appended:
		}

		timer := time.NewTimer(maxMarkerDelay)
		select {
		case <-l.stop:
			timer.Stop()
			return
		case <-timer.C:
		}

		if err := l.writeMarker(); err != nil {
			return
		}
	}
}

// writeMarker records the newest record in the marker file. Like a failed append, an error is fatal
// to the log.
func (l *Log) writeMarker() error {
	if err := l.failure.Load(); err != nil { // nothing is written after a failure
		return nil
	}
	_, err := l.markerFile.WriteAt(durableMarker{l.id, *l.lastRecord.Load()}.encode(), 0)
	if err == nil {
		err = l.markerFile.Sync()
	}
	if err != nil {
		return l.fail(fmt.Errorf("write %s: %w", MarkerName, err))
	}
	return nil
}
