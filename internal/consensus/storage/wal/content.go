package wal

// This file finds the records in the blocks of one segment, for [scan]. A record consists of consecutive
// blocks, its "parts". The header of each says, for example, "record 8, part 0 of 3".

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

// record reads the record that begins at the given block. It returns the header of that block, the payload, and the
// number and checksum that the previous record must have. It returns false if no complete record begins there.
func (c *content) record(at uint32) (blockInfo, []byte, recordID, bool) {
	header, ok := c.part(at)
	if !ok || header.part != 0 {
		return header, nil, recordID{}, false
	}
	joined := make([]byte, 0, int(header.parts)*contentBytes)
	for i := range header.parts {
		if other, ok := c.part(at + i); !ok || other != (blockInfo{header.record, i, header.parts}) {
			return header, nil, recordID{}, false
		}
		joined = append(joined, c.block(at + i)[blockHeader:]...)
	}
	payload, previous, _, ok := decodeRecord(header.record, joined)
	return header, payload, recordID{header.record - 1, previous}, ok
}

// tornAt reports whether the segment ends with a "torn" record: one whose write a crash has interrupted. From the
// given block onward, every block must be either zero or the right part of the record with that number, and at
// least one part must be missing. tornAt also returns how many parts the record should have.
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

// firstBad locates the corruption when no complete record begins at the given block. It returns the first block
// that is not the expected part. If all are, then the record as a whole is invalid, and it returns the given block.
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
