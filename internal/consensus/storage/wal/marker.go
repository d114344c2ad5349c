package wal

import (
	"encoding/binary"
	"hash/crc32"
)

// The marker file is one sector, numbers big-endian: CRC-32C of the rest 4, magic, the log's ID
// 8, the number 8 and the checksum 4 of the newest record that is known to be durable, and
// zeros to the end.
const (
	// MarkerName is the name of the marker file.
	MarkerName = "mark"
	markMagic  = "leasenode mark1\n"
	markFixed  = 40
)

// durableMarker is the content of the marker file.
type durableMarker struct {
	id     uint64
	newest link
}

func (m durableMarker) encode() []byte {
	b := make([]byte, blockBytes)
	copy(b[4:], markMagic)
	binary.BigEndian.PutUint64(b[20:], m.id)
	binary.BigEndian.PutUint64(b[28:], m.newest.number)
	binary.BigEndian.PutUint32(b[36:], m.newest.sum)
	binary.BigEndian.PutUint32(b, crc32.Checksum(b[4:], castagnoli()))
	return b
}

// decodeMarker decodes a marker. ok is false if it is corrupt.
func decodeMarker(b []byte) (m durableMarker, ok bool) {
	if len(b) != blockBytes || string(b[4:20]) != markMagic || !isZero(b[markFixed:]) ||
		binary.BigEndian.Uint32(b) != crc32.Checksum(b[4:], castagnoli()) {
		return durableMarker{}, false
	}
	m.id = binary.BigEndian.Uint64(b[20:])
	m.newest = link{binary.BigEndian.Uint64(b[28:]), binary.BigEndian.Uint32(b[36:])}
	return m, true
}
