package wal

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file keeps slow work out of [Log.Append]. In the background, it creates the next segment before the
// current one is full, deletes the segments that are no longer needed, and writes the marker.
//
// l.live lists the segments in use, and records are appended to the last of them, at l.nextBlock.
// l.preallocated lists the empty segments that follow. l.mu guards both lists, and is held only briefly, because
// readers need it. l.createMu is held for the whole time that it takes to create a segment.

// rotate switches to the next segment if the current one has no space for that many blocks.
func (l *Log) rotate(recordBlocks uint32) error {
	if recordBlocks <= l.current().blocks-l.nextBlock {
		return nil
	}
	l.createMu.Lock()
	defer l.createMu.Unlock()

	if err := l.createNextLocked(recordBlocks); err != nil {
		return err
	}
	l.mu.Lock()
	l.live = append(l.live, l.preallocated[0])
	l.preallocated = l.preallocated[1:]
	l.mu.Unlock()

	l.nextBlock = firstRecordBlock
	wakeup.Signal(l.prepare)
	return nil
}

// Preallocate allocates the disk space for a record of size bytes. It also leaves reserveBlocks for short
// records, such as votes, that must be written even if the disk is full. If it fails, nothing has changed, and
// the log can still be used.
func (l *Log) Preallocate(size int) error {
	recordBlocks := partsFor(size)
	if recordBlocks+reserveBlocks <= l.current().blocks-l.nextBlock {
		return nil
	}
	l.createMu.Lock()
	defer l.createMu.Unlock()
	return l.createNextLocked(recordBlocks)
}

// createNextLocked ensures that there is a next segment with space for the given blocks plus a
// reserve for short records. If the disk cannot fit the usual size, it creates the smallest
// sufficient segment.
func (l *Log) createNextLocked(recordBlocks uint32) error {
	need := firstRecordBlock + recordBlocks + reserveBlocks
	l.mu.RLock()
	last := l.live[len(l.live)-1]
	var next *segment
	if len(l.preallocated) > 0 {
		next = l.preallocated[0]
	}
	l.mu.RUnlock()
	if next != nil && next.blocks >= need {
		return nil
	}

	// A segment is usually twice as large as the previous one, within limits.
	doubled := min(maxBlocks, max(minBlocks, 2*last.blocks))
	usual := max(need, doubled)
	created, err := createSegment(l.files, l.id, last.number+1, usual)
	if least := max(need, minBlocks); errors.Is(err, syscall.ENOSPC) && least < usual {
		created, err = createSegment(l.files, l.id, last.number+1, least)
	}
	if err != nil {
		return err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if next == nil {
		l.preallocated = append(l.preallocated, created)
		return nil
	}
	l.preallocated[0] = created // it replaces next, which was too small
	return next.file.Close()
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
// rotate or Preallocate tries again.
func (l *Log) prepareLoop() {
	for {
		select {
		case <-l.stop:
			return
		case <-l.prepare:
		}
		l.createMu.Lock()
		_ = l.createNextLocked(0) // no record is waiting, so any size will do
		l.createMu.Unlock()
		for more := true; more; {
			more = l.removeOldest()
		}
	}
}

// removeOldest deletes the oldest segment if it is not needed, and reports whether there may be
// more. Each deletion is durable before the next one, so that there is never a gap.
func (l *Log) removeOldest() bool {
	l.mu.Lock()
	oldest := l.live[0]
	if len(l.live) == 1 || oldest.number >= l.firstNeeded.Load() {
		l.mu.Unlock()
		return false
	}
	l.live = l.live[1:]
	l.mu.Unlock()
	err := errors.Join(l.files.Remove(segmentName(oldest.number)), l.files.Sync(), oldest.file.Close())
	if err != nil {
		_ = l.fail(fmt.Errorf("remove %s: %w", segmentName(oldest.number), err))
	}
	return err == nil
}

// markerLoop writes the marker at most maxMarkerDelay after a record.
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
	_, err := l.markFile.WriteAt(durableMarker{l.id, *l.sharedLastRecord.Load()}.encode(), 0)
	if err == nil {
		err = l.markFile.Sync()
	}
	if err != nil {
		return l.fail(fmt.Errorf("write %s: %w", MarkerName, err))
	}
	return nil
}
