package wal

import (
	"fmt"
)

// scan creates a [ScannedLog].
//
// It reads the blocks in order, and finds one of four things at each position: a complete record, the unused
// rest of a segment, a torn record, or corruption. A record is "torn" if a crash interrupted its write, so
// that some of its blocks are still zero. That is harmless only at the very end of the log, beyond the
// marker.
type scan struct {
	*ScannedLog
	visit Visit
	// lost means that there was corruption after the last complete record, so records are missing
	// before the next one.
	lost bool
	// partial means that a segment or a part of one is missing. It may have had the newest record.
	partial bool
}

// corrupt records corruption. Only the first is kept.
func (s *scan) corrupt(name string, offset int64, problem string) {
	s.lost = true
	if s.Corruption == nil {
		s.Corruption = &CorruptError{Name: name, Offset: offset, Problem: problem}
	}
}

func (s *scan) corruptBlock(at blockPosition, problem string) {
	s.corrupt(segmentName(s.segments[at.segment].number), int64(at.block)*blockBytes, problem)
}

func (s *scan) readSegments() error {
	for i, seg := range s.segments {
		raw := make([]byte, int64(seg.blocks)*blockBytes)
		if _, err := seg.file.ReadAt(raw, 0); err != nil {
			return fmt.Errorf("read %s: %w", segmentName(seg.number), err)
		}
		if err := s.readSegment(i, newContent(seg, raw)); err != nil {
			return err
		}
	}
	return nil
}

// readSegment visits the records of one segment.
func (s *scan) readSegment(index int, c *content) error {
	for at := uint32(1); at < c.blocks; {
		header, payload, follows, ok := c.record(at)
		switch {
		case ok:
			if err := s.addRecord(blockPosition{index, at}, header, payload, follows); err != nil {
				return err
			}
			at += header.parts
			continue
		case at >= c.used:
			return nil
		}

		if parts, ok := c.tear(at, s.lastRecord.number+1); ok && s.torn == nil && !s.lost {
			s.torn = &tornRecord{blockPosition{index, at}, parts}
			return nil
		}

		bad := c.firstBad(at)
		s.corruptBlock(blockPosition{index, bad}, "invalid block")
		at = max(bad, at+1)
	}
	return nil
}

// addRecord checks that a complete record is the next one, and visits it. follows is the record
// to which it is chained.
func (s *scan) addRecord(at blockPosition, header blockInfo, payload []byte, follows link) error {
	if s.torn != nil {
		// The torn record was complete once, since another one follows it.
		s.corruptBlock(
			s.torn.at,
			fmt.Sprintf("record %d is incomplete, but record %d follows it", s.lastRecord.number+1, header.record),
		)
		s.torn = nil
	}

	first := s.lastRecord.number == 0
	if !s.isNext(at, header.record) {
		s.corruptBlock(at, fmt.Sprintf("found record %d, expected %d", header.record, s.lastRecord.number+1))
	}
	if !first && header.record <= s.lastRecord.number {
		return nil
	}
	if !first && !s.lost && follows.sum != s.lastRecord.sum {
		s.corruptBlock(at, fmt.Sprintf("broken checksum chain at record %d", header.record))
	}

	s.lastRecord = link{header.record, sumRecord(follows.sum, header.record, payload)}
	if s.lastRecord.number == s.mark.newest.number && s.lastRecord.sum != s.mark.newest.sum {
		s.corruptBlock(at, fmt.Sprintf("record %d does not match %s", header.record, MarkerName))
	}

	s.lost = false
	s.end = blockPosition{at.segment, at.block + header.parts}
	s.lastParts = header.parts
	offset := at.block*contentBytes + recordHeader
	return s.visit(ScannedRecord{
		Number:  header.record,
		At:      PayloadPosition{s.segments[at.segment].number, offset},
		Payload: payload,
	})
}

// isNext reports whether the record with that number may come next, at that position.
func (s *scan) isNext(at blockPosition, record uint64) bool {
	if s.lastRecord.number != 0 {
		return record == s.lastRecord.number+1
	}

	// The oldest segment always has a record. That is record 1, unless older segments were deleted.
	truncated := s.segments[0].number != 1
	return at.segment == 0 && (truncated || record == 1)
}

// finish checks whether records are missing at the end.
func (s *scan) finish() {
	switch {
	case s.Corruption != nil && s.markFile == nil:
		return
	case s.lastRecord.number == 0:
		s.corrupt(segmentName(1), wholeFile, "log has no records")
	case s.lastRecord.number < s.mark.newest.number:
		at := s.end
		if s.torn != nil {
			at = s.torn.at
		}
		s.corruptBlock(
			at,
			fmt.Sprintf("the log ends at record %d, expected %d", s.lastRecord.number, s.mark.newest.number),
		)
	}
	s.Newest = !s.lost && !s.partial
}

// content is a segment with its data.
type content struct {
	*segment
	raw []byte
	// used is the number of the block after the last one that is not zero.
	used uint32
}

func newContent(seg *segment, raw []byte) *content {
	c := &content{segment: seg, raw: raw, used: seg.blocks}
	for c.used > 0 && isZero(c.block(c.used-1)) {
		c.used--
	}
	return c
}

func (c *content) block(number uint32) []byte {
	at := int64(number) * blockBytes
	return c.raw[at : at+blockBytes]
}

// part returns the header of a block. ok is false if the block is corrupt or cannot be at this
// location.
func (c *content) part(number uint32) (header blockInfo, ok bool) {
	header, ok = openBlock(c.seed, number, c.block(number))
	valid := ok && header.record > 0 && header.part < header.parts
	// The record must begin after the segment's first block, and end within the segment.
	withinSegment := header.part < number && header.parts <= c.blocks-(number-header.part)
	return header, valid && withinSegment
}

// record returns the complete record that begins at a block, and the record to which it is
// chained. It returns false if there is none.
func (c *content) record(at uint32) (blockInfo, []byte, link, bool) {
	header, ok := c.part(at)
	if !ok || header.part != 0 {
		return header, nil, link{}, false
	}
	joined := make([]byte, 0, int(header.parts)*contentBytes)
	for i := range header.parts {
		if other, ok := c.part(at + i); !ok || other != (blockInfo{header.record, i, header.parts}) {
			return header, nil, link{}, false
		}
		joined = append(joined, c.block(at + i)[blockHeader:]...)
	}
	payload, previous, _, ok := decodeRecord(header.record, joined)
	return header, payload, link{header.record - 1, previous}, ok
}

// tear returns the number of blocks of an incomplete record that begins at a block: some of its
// blocks are zero, and so is everything after it. ok is false if there is no such record.
func (c *content) tear(at uint32, record uint64) (parts uint32, ok bool) {
	missing := false
	for i := at; i < c.used; i++ {
		if isZero(c.block(i)) {
			missing = true
			continue
		}
		header, ok := c.part(i)
		belongs := ok && header.record == record && header.part == i-at
		sameLength := parts == 0 || header.parts == parts
		if !belongs || !sameLength {
			return 0, false
		}
		parts = header.parts
	}
	return parts, missing || c.used < at+parts
}

// firstBad returns the first block, starting at at, that prevents a complete record there.
func (c *content) firstBad(at uint32) uint32 {
	begin, ok := c.part(at)
	if !ok || begin.part != 0 {
		return at
	}
	for i := range begin.parts {
		if header, ok := c.part(at + i); !ok || header != (blockInfo{begin.record, i, begin.parts}) {
			return at + i
		}
	}
	return at
}
