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

// rotate switches to the next segment if the current one has no space for that many blocks.
func (l *Log) rotate(parts uint32) error {
	if parts <= l.current().blocks-l.block {
		return nil
	}
	l.creating.Lock()
	defer l.creating.Unlock()

	if err := l.createNextLocked(parts); err != nil {
		return err
	}
	l.mu.Lock()
	l.live = append(l.live, l.preallocated[0])
	l.preallocated = l.preallocated[1:]
	l.mu.Unlock()

	l.block = 1
	wakeup.Signal(l.prepare)
	return nil
}

// Preallocate allocates the disk space for a record of size bytes, and for some short ones
// after it. If it fails, nothing has changed, and the log can still be used.
func (l *Log) Preallocate(size int) error {
	parts := partsFor(size)
	if parts+reserveBlocks <= l.current().blocks-l.block {
		return nil
	}
	l.creating.Lock()
	defer l.creating.Unlock()
	return l.createNextLocked(parts)
}

// createNextLocked ensures that there is a next segment with space for the given blocks plus a
// reserve for short records. If the disk cannot fit the usual size, it creates the smallest
// sufficient segment.
func (l *Log) createNextLocked(parts uint32) error {
	need := 1 + parts + reserveBlocks // the first block identifies the segment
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
		l.creating.Lock()
		_ = l.createNextLocked(0)
		l.creating.Unlock()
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
	if err := l.failed.Load(); err != nil {
		return nil
	}
	_, err := l.markFile.WriteAt(durableMarker{l.id, *l.newest.Load()}.encode(), 0)
	if err == nil {
		err = l.markFile.Sync()
	}
	if err != nil {
		return l.fail(fmt.Errorf("write %s: %w", MarkerName, err))
	}
	return nil
}
