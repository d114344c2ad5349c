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
	// usedBlocks counts the blocks up to the last one that is not zero.
	usedBlocks uint32
}

func newContent(seg *segment, raw []byte) *content {
	c := &content{segment: seg, raw: raw, usedBlocks: seg.blocks}
	for c.usedBlocks > 0 && isZero(c.block(c.usedBlocks-1)) {
		c.usedBlocks--
	}
	return c
}

func (c *content) block(number uint32) []byte {
	at := int64(number) * blockBytes
	return c.raw[at : at+blockBytes]
}

// headerOf returns the header of a block. ok is false if the block is corrupt or cannot be at this location.
func (c *content) headerOf(number uint32) (header blockInfo, ok bool) {
	header, ok = openBlock(c.seed, number, c.block(number))
	valid := ok && header.record > 0 && header.part < header.parts
	// The record must begin after the segment's first block, and end within the segment.
	recordStart := number - header.part
	withinSegment := header.part < number && header.parts <= c.blocks-recordStart
	return header, valid && withinSegment
}

// hasPart reports whether part i of a record is intact and in its place. The record begins at block at, whose header is
// first.
func (c *content) hasPart(first blockInfo, at, i uint32) bool {
	got, ok := c.headerOf(at + i)
	return ok && got == blockInfo{record: first.record, part: i, parts: first.parts}
}

// record reads the record that begins at block at. It returns:
//
//   - the header of that block, and the record's payload
//   - the number and checksum that the record before it must have
//   - whether a complete record begins there at all
func (c *content) record(at uint32) (header blockInfo, payload []byte, predecessor recordID, complete bool) {
	header, ok := c.headerOf(at)
	if !ok || header.part != 0 {
		return header, nil, recordID{}, false
	}
	joined := make([]byte, 0, int(header.parts)*contentBytes)
	for i := range header.parts {
		if !c.hasPart(header, at, i) {
			return header, nil, recordID{}, false
		}
		joined = append(joined, c.block(at + i)[blockHeader:]...)
	}
	payload, previousSum, _, ok := decodeRecord(header.record, joined)
	return header, payload, recordID{number: header.record - 1, sum: previousSum}, ok
}

// tornAt reports whether the segment ends with a "torn" record, one whose write a crash has interrupted. at is the
// record's first block. tornAt also returns how many parts the record should have.
//
// A crash can lose any of the blocks, but leaves no other data in them. For a record of three parts:
//
//	part 0, zero,    part 2  torn
//	part 0, part 1,  zero    torn
//	part 0, garbage, part 2  not torn, but corrupt
func (c *content) tornAt(at uint32, recordNumber uint64) (parts uint32, ok bool) {
	hasHole := false
	for i := at; i < c.usedBlocks; i++ {
		if isZero(c.block(i)) {
			hasHole = true
			continue
		}
		header, ok := c.headerOf(i)
		belongs := ok && header.record == recordNumber && header.part == i-at
		sameLength := parts == 0 || header.parts == parts // parts is 0 until the first part is found
		if !belongs || !sameLength {
			return 0, false
		}
		parts = header.parts
	}
	endIsMissing := c.usedBlocks < at+parts
	return parts, hasHole || endIsMissing
}

// firstBad locates the corruption when no complete record begins at block at. It returns the first block that is not
// the expected part. If every part is as expected, the record as a whole is invalid, and it returns at.
func (c *content) firstBad(at uint32) uint32 {
	begin, ok := c.headerOf(at)
	if !ok || begin.part != 0 {
		return at
	}
	for i := range begin.parts {
		if !c.hasPart(begin, at, i) {
			return at + i
		}
	}
	return at
}
