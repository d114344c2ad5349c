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
// A torn record is harmless only at the very end of the log. Even there, it is corruption if it was once durable: the
// "marker" is a file that says up to which record the log is known to have been durable.
//
// The scan continues after corruption, and still passes the intact records that follow to s.visit().
type scan struct {
	result *ScannedLog // what was found so far
	visit  Visit
	// inGap means that corruption has followed the last accepted record, so the records after that may be lost.
	inGap bool
	// segmentsIncomplete means that a segment or a part of one is missing, which may have had the newest record. It is
	// set while [scan.openSegments] opens the files, before any record is read.
	segmentsIncomplete bool
}

// corrupt begins a gap, which lasts until the next accepted record. The result has only the first corruption.
func (s *scan) corrupt(name string, offset int64, problem string) {
	s.inGap = true
	if s.result.Corruption == nil {
		s.result.Corruption = &CorruptError{Name: name, Offset: offset, Problem: problem}
	}
}

func (s *scan) corruptBlock(at blockPosition, problem string) {
	s.corrupt(segmentName(s.result.segments[at.segment].number), at.offset(), problem)
}

func (s *scan) hasRecords() bool { return s.result.lastRecord.number > 0 }

func (s *scan) readSegments() error {
	for i, seg := range s.result.segments {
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
	at := blockPosition{index, firstRecordBlock}
	for at.block < c.blocks {
		if record, complete := c.completeRecordAt(at); complete {
			if err := s.addRecord(record); err != nil {
				return err
			}
			at = record.end()
			continue
		}
		if at.block >= c.used { // only zeros remain
			return nil
		}
		if torn := s.tornRecordAt(c, at); torn != nil {
			s.result.torn = torn
			return nil
		}
		at = s.skipCorruption(c, at)
	}
	return nil
}

// tornRecordAt returns the torn record at that position, or nil. A crash can tear only one record: the one that
// directly follows the last complete one.
func (s *scan) tornRecordAt(c *content, at blockPosition) *extent {
	// Only two things can lie between the last complete record and this position: a torn record in an earlier segment,
	// or corruption.
	followsCompleteRecord := s.result.torn == nil && !s.inGap
	// torn says whether the blocks from here on look like an interrupted write of the next record.
	parts, torn := c.tornAt(at.block, s.result.lastRecord.number+1)
	if !torn || !followsCompleteRecord {
		return nil
	}
	return &extent{at, parts}
}

// skipCorruption records the first invalid block from that position on, and returns where to look for a record next.
func (s *scan) skipCorruption(c *content, at blockPosition) blockPosition {
	bad := c.firstBad(at.block)
	s.corruptBlock(blockPosition{at.segment, bad}, "invalid block")
	return blockPosition{at.segment, max(bad, at.block+1)} // a record may begin at the bad block, but always advance
}

// completeRecord is a record whose blocks are all valid.
type completeRecord struct {
	extent
	number      uint64
	previousSum uint32 // the checksum of the record before it, which chains the two together
	payload     []byte
}

func (c *content) completeRecordAt(at blockPosition) (r completeRecord, complete bool) {
	header, payload, predecessor, complete := c.record(at.block)
	return completeRecord{
		extent:      extent{at, header.parts},
		number:      header.record,
		previousSum: predecessor.sum,
		payload:     payload,
	}, complete
}

func (r completeRecord) id() recordID {
	return recordID{r.number, sumRecord(r.previousSum, r.number, r.payload)}
}

// addRecord reports corruption unless r continues the log. Either way, it accepts r if its number is above that of the
// last accepted record.
//
// Suppose that record 9 follows record 7. The loss of 8 is corruption, but 9 itself is intact. Accepting 9 ends the
// gap, while result.Corruption stays set. The scan can thus still reach the newest record, from which the caller learns
// which raft entries the log should have, and so which are lost.
func (s *scan) addRecord(r completeRecord) error {
	expected := s.result.lastRecord.number + 1
	if torn := s.result.torn; torn != nil { // r follows it, so it was damaged, not torn by a crash
		s.corruptBlock(torn.at, fmt.Sprintf("record %d is incomplete, but record %d follows it", expected, r.number))
		s.result.torn = nil
	}

	id := r.id()
	chainBroken := s.hasRecords() && r.previousSum != s.result.lastRecord.sum
	marked := s.result.marker.newest
	switch {
	case !s.isNext(r.at, r.number):
		s.corruptBlock(r.at, fmt.Sprintf("found record %d, expected %d", r.number, expected))
	case chainBroken:
		s.corruptBlock(r.at, fmt.Sprintf("broken checksum chain at record %d", r.number))
	case id.number == marked.number && id.sum != marked.sum:
		s.corruptBlock(r.at, fmt.Sprintf("record %d does not match %s", r.number, MarkerName))
	}

	if r.number <= s.result.lastRecord.number {
		return nil
	}
	return s.accept(r, id)
}

// accept makes r the last record, and visits it.
func (s *scan) accept(r completeRecord, id recordID) error {
	s.inGap = false
	s.result.lastRecord = id
	s.result.lastExtent = r.extent
	offset := r.at.block*contentBytes + recordHeader // of the payload, not counting the headers of blocks
	return s.visit(ScannedRecord{
		Number:  r.number,
		At:      PayloadPosition{s.result.segments[r.at.segment].number, offset},
		Payload: r.payload,
	})
}

// isNext reports whether the record with that number may come next, at that position.
func (s *scan) isNext(at blockPosition, record uint64) bool {
	if s.hasRecords() {
		return record == s.result.lastRecord.number+1
	}

	// This is the first record of the scan. It must be in the oldest segment, which is never empty, and must be record
	// 1 unless older segments were deleted.
	truncated := s.result.segments[0].number != 1
	return at.segment == 0 && (truncated || record == 1)
}

// finish checks that the log reaches the record that the marker names as durable. It sets the flag result.Newest if the
// end of the log is intact: no record after the last accepted one can have been lost.
func (s *scan) finish() {
	last, marked := s.result.lastRecord.number, s.result.marker.newest.number
	switch {
	case s.result.Corruption != nil && s.result.markerFile == nil:
		// Without a marker, the end cannot be checked, so Newest stays false. Corruption is already reported.
	case !s.hasRecords():
		s.corrupt(segmentName(1), wholeFile, "log has no records")
	case last < marked: // durable records were lost
		at := s.result.lastExtent.end()
		if s.result.torn != nil {
			at = s.result.torn.at
		}
		s.corruptBlock(at, fmt.Sprintf("the log ends at record %d, expected %d", last, marked))
	default:
		s.result.Newest = !s.inGap && !s.segmentsIncomplete
	}
}
