package wal

import (
	"encoding/binary"
	"hash/crc32"
)

// The marker file names the newest record that is known to be durable. A log that ends before that record has
// lost data. The file is one sector, with sizes in bytes and big-endian numbers:
//
//	checksum  4  CRC-32C of the rest
//	magic    16
//	id        8  of the log
//	number    8  of the record
//	sum       4  the record's checksum
//	zeros to the end
const (
	// MarkerName is the name of the marker file.
	MarkerName = "mark"
	markMagic  = "leasenode mark1\n"

	// The offsets of the fields, and of the zeros.
	markMagicAt  = 4
	markIDAt     = 20
	markNumberAt = 28
	markSumAt    = 36
	markFixed    = 40
)

// durableMarker is the content of the marker file.
type durableMarker struct {
	id     uint64
	newest recordID
}

func (m durableMarker) encode() []byte {
	b := make([]byte, blockBytes)
	copy(b[markMagicAt:], markMagic)
	binary.BigEndian.PutUint64(b[markIDAt:], m.id)
	binary.BigEndian.PutUint64(b[markNumberAt:], m.newest.number)
	binary.BigEndian.PutUint32(b[markSumAt:], m.newest.sum)
	binary.BigEndian.PutUint32(b, crc32.Checksum(b[markMagicAt:], castagnoli()))
	return b
}

// decodeMarker decodes a marker. ok is false if it is corrupt.
func decodeMarker(b []byte) (m durableMarker, ok bool) {
	if len(b) != blockBytes || string(b[markMagicAt:markIDAt]) != markMagic || !isZero(b[markFixed:]) {
		return durableMarker{}, false
	}
	if binary.BigEndian.Uint32(b) != crc32.Checksum(b[markMagicAt:], castagnoli()) {
		return durableMarker{}, false
	}
	m.id = binary.BigEndian.Uint64(b[markIDAt:])
	m.newest = recordID{binary.BigEndian.Uint64(b[markNumberAt:]), binary.BigEndian.Uint32(b[markSumAt:])}
	return m, true
}
