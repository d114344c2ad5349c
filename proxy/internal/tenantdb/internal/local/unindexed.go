package local

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
)

// A connection without shared memory keeps a WAL index of its own, so its commits are in the WAL, but are never captured.
// One rule finds them: while no writer has the lock, the WAL's last valid commit is the one that the index names.
//
// A process that is killed in a commit can break the rule too. The files do not tell the two apart.

// walPosition is the end of a frame, or of the WAL's header.
type walPosition struct {
	frames          int
	salts, checksum [2]uint32
}

func (s State) position() walPosition {
	sum := s[frameChecksumOffset:]
	return walPosition{s.WALFrames(), s.salts(), [2]uint32{binary.NativeEndian.Uint32(sum), binary.NativeEndian.Uint32(sum[4:])}}
}

// indexedWAL is the WAL as it was last found to follow the rule.
type indexedWAL struct {
	state State
	stamp fileStamp // without the time of its metadata, which SQLite changes at each open if it runs as root
	// isSlow says that the check had to read frames beyond the index's end, so it is repeated only when the file changes. Otherwise it does
	// not rely on the file's time, which can be coarse.
	isSlow bool
}

// VerifyIndexed fails if the WAL has a commit that its index lacks. It usually reads the frames since the previous call.
func (c *Copy) VerifyIndexed() error {
	c.mu.Lock() // excludes emptyWAL, whose locks isLocked does not see
	defer c.mu.Unlock()
	state, err := c.State()
	if err != nil || !state.isSettled() {
		return err
	}
	info, err := os.Stat(c.walPath())
	if err != nil {
		return err
	}
	current := indexedWAL{state: state, stamp: fileStamp{size: info.Size(), modified: info.ModTime().UnixNano()}}
	hasSameState, hasSameStamp := state == c.indexed.state, current.stamp == c.indexed.stamp
	isKnown := hasSameState && hasSameStamp
	if (isKnown && c.indexed.isSlow) || (!isKnown && c.isWrittenSince(state)) {
		return nil
	}

	search := commitSearch{pageSource: pageSource{state: state}, size: info.Size()}
	from := c.indexed.state.position()
	mayHaveChangedAnywhere := hasSameState && !hasSameStamp // as after a rollback
	if mayHaveChangedAnywhere || from.salts != state.salts() || from.frames > state.WALFrames() {
		from = walPosition{}
	}
	last, err := search.run(c.walPath(), from)
	if err != nil {
		return err
	}
	if last == state.position() || last.frames+state.WALFrames() == 0 {
		current.isSlow = search.reached > state.WALFrames()
		c.indexed = current
		return nil
	}
	if c.isWrittenSince(state) {
		return nil
	}
	return fmt.Errorf("%s has a commit that its index lacks; unless a process was killed while it committed, %w",
		c.walPath(), ErrBypassed)
}

// isWrittenSince reports whether an ordinary connection is writing, or has committed after a state.
func (c *Copy) isWrittenSince(state State) bool {
	if isLocked(c.index, writeLockOffset) { // first, because a writer updates the index before it unlocks
		return true
	}
	current, err := c.State()
	return err == nil && current != state
}

// commitSearch follows the checksums of the WAL's frames, as SQLite's recovery does.
type commitSearch struct {
	pageSource
	size    int64 // of the file
	reached int   // the last valid frame
}

// run returns the last valid commit after a position, or else that position.
func (s *commitSearch) run(path string, from walPosition) (last walPosition, err error) {
	if s.size < s.frameOffset(from.frames+1) {
		return from, nil
	}
	s.wal, err = os.Open(path)
	if err != nil {
		return from, err
	}
	defer s.wal.Close()
	last, err = s.follow(from)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return last, err
}

func (s *commitSearch) follow(from walPosition) (last walPosition, err error) {
	last, at := from, from
	if at.frames == 0 { // the first writer may choose other salts than the index has
		var header [walHeaderBytes]byte
		if _, err := s.wal.ReadAt(header[:], 0); err != nil {
			return last, err
		}
		at.salts, at.checksum = bigEndianPair(header[16:]), bigEndianPair(header[24:])
	}
	var page []byte
	for {
		var header [frameHeaderBytes]byte
		if _, err := s.wal.ReadAt(header[:], s.frameOffset(at.frames)); err != nil {
			return last, err
		}
		salts := bigEndianPair(header[8:])
		if salts == [2]uint32{} && at.frames < s.state.WALFrames() { // see [pageSource.parseHeader]
			return s.follow(s.state.position())
		}
		if salts != at.salts {
			return last, nil
		}
		if page == nil {
			page = make([]byte, s.state.pageSize())
		}
		if _, err := s.wal.ReadAt(page, s.frameOffset(at.frames)+frameHeaderBytes); err != nil {
			return last, err
		}
		at.frames, at.checksum = at.frames+1, addToChecksum(addToChecksum(at.checksum, header[:8]), page)
		if at.checksum != bigEndianPair(header[16:]) {
			return last, nil
		}
		s.reached = at.frames
		if isCommit := binary.BigEndian.Uint32(header[4:]) != 0; isCommit {
			last = at
		}
	}
}

func bigEndianPair(data []byte) [2]uint32 {
	return [2]uint32{binary.BigEndian.Uint32(data), binary.BigEndian.Uint32(data[4:])}
}
