package wal

import "fmt"

// scan reads a log from its oldest segment file to its newest, and creates a [ScannedLog]. Its main job is to tell a
// write that a crash interrupted, which is harmless, from corruption, which may have lost acknowledged data.
//
// Records are numbered, and each takes one or more blocks. Below, 7a is the first block of record 7, and 0 is a block
// of zeros. After a complete record 7, the scan finds one of four things:
//
//	7a 7b | 8a 8b 8c ...   the next complete record
//	7a 7b | 0  0  0  0     the unused rest of the segment
//	7a 7b | 8a 0  8c 0     a "torn" record: a crash interrupted its write
//	7a 7b | 8a 0  8c 9a    corruption: record 8 must have been complete before 9 was written
//
// Corruption does not stop the scan. It still visits the intact records that follow, because the newest record tells
// the caller which raft entries the log should have, and so which are lost.
type scan struct {
	result *ScannedLog // what was found so far
	visit  Visit
	// inGap is set from a corruption until the next accepted record. If the scan ends in a gap, the newest records may
	// be lost.
	inGap bool
	// segmentsIncomplete means that a segment or a part of one is missing, which may have had the newest record. It is
	// set while [scan.openSegments] opens the files, before any record is read.
	segmentsIncomplete bool
}

// corrupt notes a corruption in the named file. The result reports only the first corruption of the log.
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

// readSegment visits the records in c, the content of one segment. The loop tests for the four cases that [scan] lists,
// in that order.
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
		if at.block >= c.usedBlocks { // only zeros remain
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

// tornRecordAt returns the blocks of the torn record that begins at the position at, or nil if there is none.
func (s *scan) tornRecordAt(c *content, at blockPosition) *extent {
	// A crash can tear only the record that directly follows the last complete one. This position does not qualify if
	// corruption, or a torn record in an earlier segment, lies in between.
	followsCompleteRecord := s.result.torn == nil && !s.inGap
	nextNumber := s.result.lastRecord.number + 1
	blocks, looksTorn := c.tornAt(at.block, nextNumber)
	if !looksTorn || !followsCompleteRecord {
		return nil
	}
	return &extent{at: at, blocks: blocks}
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

// addRecord checks that r continues the log, and notes a corruption if it does not.
//
// It accepts r even then, provided that its number is higher than the last. For example, if record 9 follows record 7,
// the loss of 8 is corruption, but 9 itself is intact.
func (s *scan) addRecord(r completeRecord) error {
	expected := s.result.lastRecord.number + 1
	if torn := s.result.torn; torn != nil { // an earlier record looked torn, but a crash tears only the last one
		s.corruptBlock(torn.at, fmt.Sprintf("record %d is incomplete, but record %d follows it", expected, r.number))
		s.result.torn = nil
	}

	id := r.id()
	chainBroken := s.hasRecords() && r.previousSum != s.result.lastRecord.sum
	marked := s.result.marker.newest // the number and checksum of a record that is known to have been durable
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
	payloadOffset := r.at.block*contentBytes + recordHeader // in the segment, not counting the headers of its blocks
	return s.visit(ScannedRecord{
		Number:  r.number,
		At:      PayloadPosition{s.result.segments[r.at.segment].number, payloadOffset},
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

// finish checks the end of the log. If it is intact, so that no later record can have been lost, finish sets
// result.Newest.
//
// The segments alone cannot show that: a last record that was damaged later looks like a torn one. So a separate file,
// the "marker", names a recent record that was durable. The log must reach at least that record.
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
