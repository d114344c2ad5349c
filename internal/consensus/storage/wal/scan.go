package wal

import "fmt"

// scan reads and verifies the segments of a log, and creates a [ScannedLog].
//
// A record consists of one or more blocks, its "parts". Below, 7a is the first part of record 7, and 0 is a
// block of zeros. After a complete record 7, the scan finds one of four things:
//
//	7a 7b | 8a 8b 8c ...   the next complete record
//	7a 7b | 0  0  0  0     the unused rest of the segment
//	7a 7b | 8a 0  8c 0     a "torn" record: a crash interrupted its write
//	7a 7b | 8a 0  8c 9a    corruption: record 8 must have been complete before 9 was written
//
// A torn record is harmless only at the very end of the log, and only beyond the marker, which is a file that names a
// record known to be durable. The scan continues after corruption, and still passes the intact records that follow to
// s.visit().
//
// It collects its results in the embedded [ScannedLog]. s.lastRecord is the last complete record so far, with number 0
// before the first. s.end is the block after it. s.torn is the torn record, or nil. s.mark.newest is the record that
// the marker names.
type scan struct {
	*ScannedLog
	visit Visit
	// afterCorruption is set from a corruption until the next complete record. Records may be missing in
	// between.
	afterCorruption bool
	// segmentsIncomplete means that a segment or a part of one is missing. It may have had the newest record.
	segmentsIncomplete bool
}

// corrupt records corruption. Only the first is kept.
func (s *scan) corrupt(name string, offset int64, problem string) {
	s.afterCorruption = true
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
	for at := uint32(firstRecordBlock); at < c.blocks; {
		header, payload, predecessor, ok := c.record(at)
		switch {
		case ok:
			if err := s.addRecord(blockPosition{index, at}, header, payload, predecessor); err != nil {
				return err
			}
			at += header.parts
			continue
		case at >= c.used: // only zeros remain
			return nil
		}

		// A crash can tear only one record: the one that directly follows the last complete one.
		if parts, ok := c.tornAt(at, s.lastRecord.number+1); ok && s.torn == nil && !s.afterCorruption {
			s.torn = &tornRecord{blockPosition{index, at}, parts}
			return nil
		}

		// Anything else is corruption. Skip it, and look for the next complete record.
		bad := c.firstBad(at)
		s.corruptBlock(blockPosition{index, bad}, "invalid block")
		at = max(bad, at+1) // a record may begin at the unexpected block, but always advance
	}
	return nil
}

// addRecord checks that a complete record is the next one, and visits it. Each record stores the checksum of the one
// before it, which chains them together. The argument predecessor has that stored checksum.
func (s *scan) addRecord(at blockPosition, header blockInfo, payload []byte, predecessor link) error {
	if s.torn != nil {
		// The torn record was complete once, since another one follows it.
		s.corruptBlock(
			s.torn.at,
			fmt.Sprintf("record %d is incomplete, but record %d follows it", s.lastRecord.number+1, header.record),
		)
		s.torn = nil
	}

	// Check the record's number and the chain. A record whose number does not increase is skipped.
	first := s.lastRecord.number == 0
	if !s.isNext(at, header.record) {
		s.corruptBlock(at, fmt.Sprintf("found record %d, expected %d", header.record, s.lastRecord.number+1))
	}
	if !first && header.record <= s.lastRecord.number {
		return nil
	}
	if !first && !s.afterCorruption && predecessor.sum != s.lastRecord.sum {
		s.corruptBlock(at, fmt.Sprintf("broken checksum chain at record %d", header.record))
	}

	// If the marker names this record, it must have the same checksum.
	s.lastRecord = link{header.record, sumRecord(predecessor.sum, header.record, payload)}
	if s.lastRecord.number == s.mark.newest.number && s.lastRecord.sum != s.mark.newest.sum {
		s.corruptBlock(at, fmt.Sprintf("record %d does not match %s", header.record, MarkerName))
	}

	s.afterCorruption = false
	s.end = blockPosition{at.segment, at.block + header.parts}
	s.lastParts = header.parts
	offset := at.block*contentBytes + recordHeader // of the payload, not counting the headers of blocks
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

	// This is the first record of the scan. It must be in the oldest segment, which is never empty, and must be record
	// 1 unless older segments were deleted.
	truncated := s.segments[0].number != 1
	return at.segment == 0 && (truncated || record == 1)
}

// finish checks whether records are missing at the end, and sets s.Newest if no lost record can be newer than
// s.lastRecord.
func (s *scan) finish() {
	switch {
	case s.Corruption != nil && s.markFile == nil: // no marker says where the log should end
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
	s.Newest = !s.afterCorruption && !s.segmentsIncomplete
}
