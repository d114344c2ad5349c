package wal

import (
	"fmt"
)

// scan creates a [ScannedLog].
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
	for i, g := range s.segments {
		raw := make([]byte, int64(g.blocks)*blockBytes)
		if _, err := g.file.ReadAt(raw, 0); err != nil {
			return fmt.Errorf("read %s: %w", segmentName(g.number), err)
		}
		if err := s.readSegment(i, newContent(g, raw)); err != nil {
			return err
		}
	}
	return nil
}

// readSegment visits the records of one segment.
func (s *scan) readSegment(index int, c *content) error {
	for at := uint32(1); at < c.blocks; {
		p, payload, follows, ok := c.record(at)
		switch {
		case ok:
			if err := s.addRecord(blockPosition{index, at}, p, payload, follows); err != nil {
				return err
			}
			at += p.parts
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
func (s *scan) addRecord(at blockPosition, p blockInfo, payload []byte, follows link) error {
	if s.torn != nil {
		// The torn record was complete once, since another one follows it.
		s.corruptBlock(s.torn.at, fmt.Sprintf("record %d is incomplete, but record %d follows it", s.lastRecord.number+1, p.record))
		s.torn = nil
	}
	first := s.lastRecord.number == 0
	// A segment without records is never the first one.
	if first && (at.segment > 0 || s.segments[0].number == 1 && p.record != 1) || !first && follows.number != s.lastRecord.number {
		s.corruptBlock(at, fmt.Sprintf("found record %d, expected %d", p.record, s.lastRecord.number+1))
	}
	if !first && p.record <= s.lastRecord.number {
		return nil
	}
	if !first && !s.lost && follows.sum != s.lastRecord.sum {
		s.corruptBlock(at, fmt.Sprintf("broken checksum chain at record %d", p.record))
	}
	s.lastRecord = link{p.record, sumRecord(follows.sum, p.record, payload)}
	if s.lastRecord.number == s.mark.newest.number && s.lastRecord.sum != s.mark.newest.sum {
		s.corruptBlock(at, fmt.Sprintf("record %d does not match %s", p.record, MarkerName))
	}
	s.lost = false
	s.end = blockPosition{at.segment, at.block + p.parts}
	s.lastParts = p.parts
	offset := at.block*contentBytes + recordHeader
	return s.visit(ScannedRecord{Number: p.record, At: PayloadPosition{s.segments[at.segment].number, offset}, Payload: payload})
}

// finish checks whether records are missing at the end.
func (s *scan) finish() {
	switch {
	case s.Corruption != nil && s.markFile == nil:
		return
	case s.lastRecord.number == 0:
		s.corrupt(segmentName(1), -1, "log has no records")
	case s.lastRecord.number < s.mark.newest.number:
		at := s.end
		if s.torn != nil {
			at = s.torn.at
		}
		s.corruptBlock(at, fmt.Sprintf("the log ends at record %d, expected %d", s.lastRecord.number, s.mark.newest.number))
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

func newContent(g *segment, raw []byte) *content {
	c := &content{segment: g, raw: raw, used: g.blocks}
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
func (c *content) part(number uint32) (p blockInfo, ok bool) {
	p, ok = openBlock(c.seed, number, c.block(number))
	return p, ok && p.record > 0 && p.part < p.parts && p.part < number && p.parts <= c.blocks-(number-p.part)
}

// record returns the complete record that begins at a block, and the record to which it is
// chained. It returns false if there is none.
func (c *content) record(at uint32) (blockInfo, []byte, link, bool) {
	p, ok := c.part(at)
	if !ok || p.part != 0 {
		return p, nil, link{}, false
	}
	joined := make([]byte, 0, int(p.parts)*contentBytes)
	for i := range p.parts {
		if q, ok := c.part(at + i); !ok || q != (blockInfo{p.record, i, p.parts}) {
			return p, nil, link{}, false
		}
		joined = append(joined, c.block(at + i)[blockHeader:]...)
	}
	payload, previous, _, ok := decodeRecord(p.record, joined)
	return p, payload, link{p.record - 1, previous}, ok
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
		p, ok := c.part(i)
		if !ok || p.record != record || p.part != i-at || parts != 0 && p.parts != parts {
			return 0, false
		}
		parts = p.parts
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
		if p, ok := c.part(at + i); !ok || p != (blockInfo{begin.record, i, begin.parts}) {
			return at + i
		}
	}
	return at
}
