package wal

// The log is stored in files called segments, each of which is an array of fixed-size blocks. This file finds the
// records in one segment, for [scan]. A record consists of consecutive blocks, its "parts", and the header of each
// block says which part it is. Blocks that were never written are zero. For example:
//
//	block   1           2           3           4           5
//	header  record 7    record 8    record 8    record 8    (zero)
//	        part 0 of 1 part 0 of 3 part 1 of 3 part 2 of 3

// content is a segment that was read into memory. The embedded segment has its number of blocks, and the seed
// of their checksums.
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
	recordStart := number - header.part
	withinSegment := header.part < number && header.parts <= c.blocks-recordStart
	return header, valid && withinSegment
}

// record reads the record that begins at the given block, and also returns the header of that block. Each record names
// the checksum of the one before it, so predecessor is what that record must be. complete is false if no complete
// record begins there.
func (c *content) record(at uint32) (header blockInfo, payload []byte, predecessor recordID, complete bool) {
	header, ok := c.part(at)
	if !ok || header.part != 0 {
		return header, nil, recordID{}, false
	}
	joined := make([]byte, 0, int(header.parts)*contentBytes)
	for i := range header.parts {
		want := blockInfo{record: header.record, part: i, parts: header.parts}
		if got, ok := c.part(at + i); !ok || got != want {
			return header, nil, recordID{}, false
		}
		joined = append(joined, c.block(at + i)[blockHeader:]...)
	}
	payload, previousSum, _, ok := decodeRecord(header.record, joined)
	return header, payload, recordID{number: header.record - 1, sum: previousSum}, ok
}

// tornAt reports whether the segment ends with a "torn" record, one whose write a crash has interrupted. at is the
// record's first block, and record is its number. tornAt also returns how many parts the record should have.
//
// A crash can lose any of the blocks, but leaves no other data in them. For a record of three parts:
//
//	part 0, zero,    part 2  torn
//	part 0, part 1,  zero    torn
//	part 0, garbage, part 2  not torn, but corrupt
func (c *content) tornAt(at uint32, record uint64) (parts uint32, ok bool) {
	hasHole := false
	for i := at; i < c.used; i++ {
		if isZero(c.block(i)) {
			hasHole = true
			continue
		}
		header, ok := c.part(i)
		belongs := ok && header.record == record && header.part == i-at
		sameLength := parts == 0 || header.parts == parts // parts is 0 until the first part is found
		if !belongs || !sameLength {
			return 0, false
		}
		parts = header.parts
	}
	endIsMissing := c.used < at+parts
	return parts, hasHole || endIsMissing
}

// firstBad locates the corruption when no complete record begins at block at. It returns the first block that is not
// the expected part. If every part is as expected, the record as a whole is invalid, and it returns at.
func (c *content) firstBad(at uint32) uint32 {
	begin, ok := c.part(at)
	if !ok || begin.part != 0 {
		return at
	}
	for i := range begin.parts {
		want := blockInfo{record: begin.record, part: i, parts: begin.parts}
		if got, ok := c.part(at + i); !ok || got != want {
			return at + i
		}
	}
	return at
}
