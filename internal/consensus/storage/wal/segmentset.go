package wal

import (
	"errors"
	"sync"
	"syscall"
)

// segmentSet holds the open segments of a [Log], and creates new ones. It is safe for concurrent use.
//
// A segment is one file of the log, with a fixed number of blocks. It is created empty (createNext), becomes the
// current segment (advance), and leaves the set when its records are no longer needed (popBefore).
type segmentSet struct {
	files FS
	id    uint64 // of the log

	// createMu is held for the whole time that it takes to create the next segment, or to switch to it.
	createMu sync.Mutex

	// mu guards the lists. It is held only briefly, because readers need it.
	mu           sync.RWMutex
	live         []*segment // those that may contain records, in ascending order; never empty
	preallocated []*segment // the empty ones that follow
}

// current returns the segment to which records are appended.
func (s *segmentSet) current() *segment {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.live[len(s.live)-1]
}

// find returns the live segment with that number.
func (s *segmentSet) find(number uint32) (*segment, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	i := int(number) - int(s.live[0].number) // segments have consecutive numbers
	if i < 0 || i >= len(s.live) {
		return nil, false
	}
	return s.live[i], true
}

// advance switches to the next segment, after ensuring that it has space for a record of recordBlocks blocks.
func (s *segmentSet) advance(recordBlocks uint32) error {
	s.createMu.Lock()
	defer s.createMu.Unlock()
	if err := s.createNextLocked(recordBlocks); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.live = append(s.live, s.preallocated[0])
	s.preallocated = s.preallocated[1:]
	return nil
}

// createNext prepares the next segment, without switching to it.
func (s *segmentSet) createNext(recordBlocks uint32) error {
	s.createMu.Lock()
	defer s.createMu.Unlock()
	return s.createNextLocked(recordBlocks)
}

// createNextLocked ensures that there is a next segment with space for a record of recordBlocks blocks. The caller
// holds createMu.
func (s *segmentSet) createNextLocked(recordBlocks uint32) error {
	// The header takes the blocks before firstRecordBlock. The reserve lets short records follow without more space.
	need := firstRecordBlock + recordBlocks + reserveBlocks
	s.mu.RLock()
	last := s.live[len(s.live)-1]
	var next *segment
	if len(s.preallocated) > 0 {
		next = s.preallocated[0]
	}
	s.mu.RUnlock()
	if next != nil && next.blocks >= need {
		return nil
	}

	// A segment is usually twice as large as the previous one, within limits. If the disk is too full for that, create
	// the smallest segment that is sufficient.
	doubled := min(maxBlocks, max(minBlocks, 2*last.blocks))
	usual := max(need, doubled)
	created, err := createSegment(s.files, s.id, last.number+1, usual)
	smallest := max(need, minBlocks)
	if errors.Is(err, syscall.ENOSPC) && smallest < usual {
		created, err = createSegment(s.files, s.id, last.number+1, smallest)
	}
	if err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if next == nil {
		s.preallocated = append(s.preallocated, created)
		return nil
	}
	s.preallocated[0] = created // it replaces next, which was too small
	return next.file.Close()
}

// popBefore takes the oldest segment out of the set, if it precedes the segment with the given number. The current
// segment always stays.
func (s *segmentSet) popBefore(number uint32) (*segment, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	oldest := s.live[0]
	if len(s.live) == 1 || oldest.number >= number {
		return nil, false
	}
	s.live = s.live[1:]
	return oldest, true
}

// bytes returns the size of all segments.
func (s *segmentSet) bytes() int64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	size := int64(0)
	for _, list := range [][]*segment{s.live, s.preallocated} {
		for _, seg := range list {
			size += int64(seg.blocks) * blockBytes
		}
	}
	return size
}

// close closes the files. Nothing may change the set concurrently.
func (s *segmentSet) close() error {
	var errs []error
	for _, seg := range append(s.live, s.preallocated...) {
		errs = append(errs, seg.file.Close())
	}
	return errors.Join(errs...)
}
