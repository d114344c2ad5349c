package wal

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

// This file splits a record into blocks, its "parts", and encodes them. There are two levels of checksums. That
// of a block shows that it is intact and in the right place. That of a record includes the checksum of the
// previous record, and so shows that the records belong together.
//
// The format of a block, with sizes in bytes and big-endian numbers:
//
//	sum     4  CRC-32C of the log's id, the segment, the number of the block in it, and
//	           what follows
//	record  8  number of the record, from 1 on; 0 in the first block of a segment
//	part    4  index of the block in the record, from 0 on
//	parts   4  number of blocks of the record
//	content to the end, with zeros after the record's end
//
// The content of a record's blocks together:
//
//	previous 4  checksum of the previous record
//	sum      4  CRC-32C of previous, the number of the record and its payload
//	length   4  of the payload
//	payload
//
// The content of the first block of a segment:
//
//	magic   16
//	id       8  of the log
//	segment  4  its number
//	blocks   4  its size, including this block

const (
	blockBytes   = 512
	blockHeader  = 20
	contentBytes = blockBytes - blockHeader
	recordHeader = 12
	magic        = "leasenode log 1\n"
)

// blockInfo is the header of a block: the block is one part of a record.
type blockInfo struct {
	record      uint64
	part, parts uint32
}

func castagnoli() *crc32.Table { return crc32.MakeTable(crc32.Castagnoli) }

// seedOf returns the initial value of all block checksums in a segment. It depends on the log's ID and the
// segment's number, so a block from another log or segment is invalid.
func seedOf(id uint64, segment uint32) uint32 {
	var b [12]byte
	binary.BigEndian.PutUint64(b[:], id)
	binary.BigEndian.PutUint32(b[8:], segment)
	return crc32.Checksum(b[:], castagnoli())
}

// sumBlock returns the checksum of block b. It covers the block's number, so the block is valid only at that
// location.
func sumBlock(seed, blockNumber uint32, b []byte) uint32 {
	var at [4]byte
	binary.BigEndian.PutUint32(at[:], blockNumber)
	return crc32.Update(crc32.Update(seed, castagnoli(), at[:]), castagnoli(), b[4:blockBytes])
}

// sealBlock writes the header of block b, with the checksum of its content.
func sealBlock(seed, blockNumber uint32, b []byte, header blockInfo) {
	binary.BigEndian.PutUint64(b[4:], header.record)
	binary.BigEndian.PutUint32(b[12:], header.part)
	binary.BigEndian.PutUint32(b[16:], header.parts)
	binary.BigEndian.PutUint32(b, sumBlock(seed, blockNumber, b))
}

// openBlock returns the header of block b, and false if the checksum does not match.
func openBlock(seed, blockNumber uint32, b []byte) (blockInfo, bool) {
	header := blockInfo{
		record: binary.BigEndian.Uint64(b[4:]),
		part:   binary.BigEndian.Uint32(b[12:]),
		parts:  binary.BigEndian.Uint32(b[16:]),
	}
	return header, binary.BigEndian.Uint32(b) == sumBlock(seed, blockNumber, b)
}

// isZero reports whether b was never written. b has at most the size of a block.
func isZero(b []byte) bool {
	var zeros [blockBytes]byte
	return bytes.Equal(b, zeros[:len(b)])
}

// blocksFor returns the number of blocks of a record with a payload of size bytes.
func blocksFor(size int) uint32 {
	return uint32((size + recordHeader + contentBytes - 1) / contentBytes) // rounded up
}

// sumRecord returns the checksum of a record.
func sumRecord(previous uint32, record uint64, payload []byte) uint32 {
	var b [12]byte
	binary.BigEndian.PutUint32(b[:], previous)
	binary.BigEndian.PutUint64(b[4:], record)
	return crc32.Update(crc32.Checksum(b[:], castagnoli()), castagnoli(), payload)
}

// encodeRecord appends the blocks of the record that follows previous to b, and returns them with the record's
// checksum. They are valid only if they are written at block firstBlock of the segment with that seed.
func encodeRecord(b []byte, seed, firstBlock uint32, previous recordID, payload []byte) ([]byte, uint32) {
	record := previous.number + 1
	sum := sumRecord(previous.sum, record, payload)
	parts := blocksFor(len(payload))
	for part := range parts {
		var block [blockBytes]byte
		content := block[blockHeader:]
		if part == 0 {
			binary.BigEndian.PutUint32(content, previous.sum)
			binary.BigEndian.PutUint32(content[4:], sum)
			binary.BigEndian.PutUint32(content[8:], uint32(len(payload)))
			content = content[recordHeader:]
		}
		copied := copy(content, payload)
		payload = payload[copied:]
		sealBlock(seed, firstBlock+part, block[:], blockInfo{record, part, parts})
		b = append(b, block[:]...)
	}
	return b, sum
}

// recordID is the number and the checksum of a record, to which the next record is chained.
type recordID struct {
	number uint64
	sum    uint32
}

// decodeRecord returns the payload and the two checksums of a record. content is the content of
// all its blocks. ok is false if the record is corrupt.
func decodeRecord(record uint64, content []byte) (payload []byte, previous, sum uint32, ok bool) {
	previous = binary.BigEndian.Uint32(content)
	sum = binary.BigEndian.Uint32(content[4:])
	length := uint64(binary.BigEndian.Uint32(content[8:]))
	content = content[recordHeader:]
	// The payload must fit, and the padding after it must be less than a block.
	if length > uint64(len(content)) || uint64(len(content))-length >= contentBytes {
		return nil, 0, 0, false
	}
	payload = content[:length:length]
	return payload, previous, sum, sumRecord(previous, record, payload) == sum
}
