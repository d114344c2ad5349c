package wal

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

// The format of a block, numbers big-endian:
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

// seedOf returns the initial value of all checksums in a segment.
func seedOf(id uint64, segment uint32) uint32 {
	var b [12]byte
	binary.BigEndian.PutUint64(b[:], id)
	binary.BigEndian.PutUint32(b[8:], segment)
	return crc32.Checksum(b[:], castagnoli())
}

// sumBlock returns the checksum of block b. It covers the block's number, so the block is valid only at that
// location.
func sumBlock(seed, number uint32, b []byte) uint32 {
	var at [4]byte
	binary.BigEndian.PutUint32(at[:], number)
	return crc32.Update(crc32.Update(seed, castagnoli(), at[:]), castagnoli(), b[4:blockBytes])
}

// sealBlock writes the header of block b, with the checksum of its content.
func sealBlock(seed, number uint32, b []byte, p blockInfo) {
	binary.BigEndian.PutUint64(b[4:], p.record)
	binary.BigEndian.PutUint32(b[12:], p.part)
	binary.BigEndian.PutUint32(b[16:], p.parts)
	binary.BigEndian.PutUint32(b, sumBlock(seed, number, b))
}

// openBlock returns the header of block b, and false if the checksum does not match.
func openBlock(seed, number uint32, b []byte) (blockInfo, bool) {
	p := blockInfo{
		record: binary.BigEndian.Uint64(b[4:]),
		part:   binary.BigEndian.Uint32(b[12:]),
		parts:  binary.BigEndian.Uint32(b[16:]),
	}
	return p, binary.BigEndian.Uint32(b) == sumBlock(seed, number, b)
}

// isZero reports whether b was never written. b has at most the size of a block.
func isZero(b []byte) bool {
	var zeros [blockBytes]byte
	return bytes.Equal(b, zeros[:len(b)])
}

// partsFor returns the number of blocks of a record with a payload of size bytes.
func partsFor(size int) uint32 {
	return uint32((size + recordHeader + contentBytes - 1) / contentBytes)
}

// sumRecord returns the checksum of a record.
func sumRecord(previous uint32, number uint64, payload []byte) uint32 {
	var b [12]byte
	binary.BigEndian.PutUint32(b[:], previous)
	binary.BigEndian.PutUint64(b[4:], number)
	return crc32.Update(crc32.Checksum(b[:], castagnoli()), castagnoli(), payload)
}

// encodeRecord appends the blocks of a record to b, and returns the record's checksum. number
// is the number of its first block in the segment.
func encodeRecord(b []byte, seed, number uint32, link link, payload []byte) ([]byte, uint32) {
	record := link.number + 1
	sum := sumRecord(link.sum, record, payload)
	parts := partsFor(len(payload))
	for part := range parts {
		var block [blockBytes]byte
		content := block[blockHeader:]
		if part == 0 {
			binary.BigEndian.PutUint32(content, link.sum)
			binary.BigEndian.PutUint32(content[4:], sum)
			binary.BigEndian.PutUint32(content[8:], uint32(len(payload)))
			content = content[recordHeader:]
		}
		copied := copy(content, payload)
		payload = payload[copied:]
		sealBlock(seed, number+part, block[:], blockInfo{record, part, parts})
		b = append(b, block[:]...)
	}
	return b, sum
}

// link is the number and the checksum of a record, to which the next record is chained.
type link struct {
	number uint64
	sum    uint32
}

// decodeRecord returns the payload and the two checksums of a record. content is the content of
// all its blocks. ok is false if the record is corrupt.
func decodeRecord(number uint64, content []byte) (payload []byte, previous, sum uint32, ok bool) {
	previous = binary.BigEndian.Uint32(content)
	sum = binary.BigEndian.Uint32(content[4:])
	length := uint64(binary.BigEndian.Uint32(content[8:]))
	content = content[recordHeader:]
	if length > uint64(len(content)) || uint64(len(content))-length >= contentBytes {
		return nil, 0, 0, false
	}
	payload = content[:length:length]
	return payload, previous, sum, sumRecord(previous, number, payload) == sum
}
