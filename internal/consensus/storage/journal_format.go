package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
)

// This file defines raft.journal, and reads it. journal.go explains what it is for.
//
// The file is a ring of sectors. A disk writes a sector entirely or not at all, and each has its own checksum. So a torn
// write leaves a mix of valid old and new sectors, and corruption leaves an invalid one. The format of a sector, with
// sizes in bytes and big-endian numbers:
//
//	checksum  4    CRC-32C of the rest, which begins with the sector's position in the file as its state
//	number    8    of the record; it is higher than all numbers in the file when the record is written
//	previous  8    the number of the record before it, which was durable by then
//	part      2    the sector's position in the record
//	parts     2    the record's size in sectors, which make whole blocks; 0 if the sector was never used
//	payload   488
//
// A record is one write. It begins where the one before it ends, and can wrap around the end of the file. A block never
// has parts of two records, so that no write touches a block that is still needed. The payloads of a record are:
//
//	first     8    the index of the first entry, or 0
//	count     4    of the entries
//	values         the metadata record, and then the entries; each is preceded by a length of 4 bytes
//	zeros
//
// The numbers of a new file begin at a random value, so that no other journal can pass for it.

const (
	sectorBytes  = 512
	blockSectors = 8
	blockBytes   = blockSectors * sectorBytes

	// The offsets in a sector.
	sectorNumberAt   = 4
	sectorPreviousAt = 12
	sectorPartAt     = 20
	sectorPartsAt    = 22
	sectorPayloadAt  = 24

	payloadBytes      = sectorBytes - sectorPayloadAt
	recordHeaderBytes = 12
	lengthBytes       = 4

	// The limits on the size of a journal. A record has at most a quarter of that, which parts can count.
	minJournalBlocks = 4
	maxJournalBlocks = 16 << 10
)

// checkpoint is what raft.db says about its journal. It precedes the metadata record in raft.db for as long as the log
// continues in the journal, and makes a binary that knows no journal reject the file:
//
//	format  1    checkpointFormat, where a metadata record has metadataFormat
//	moved   8
//	blocks  4
type checkpoint struct {
	moved  uint64 // raft.db has the journal's records up to this number
	blocks int    // the size of the journal
}

const (
	checkpointFormat = 2
	checkpointBytes  = 13
)

// before returns the checkpoint followed by a metadata record.
func (c checkpoint) before(metadata []byte) []byte {
	b := binary.BigEndian.AppendUint64([]byte{checkpointFormat}, c.moved)
	return append(binary.BigEndian.AppendUint32(b, uint32(c.blocks)), metadata...)
}

// cutCheckpoint is the inverse of [checkpoint.before]. The checkpoint is nil if stored is a plain metadata record.
func cutCheckpoint(stored []byte) (c *checkpoint, metadata []byte, err error) {
	if len(stored) < checkpointBytes || stored[0] != checkpointFormat {
		return nil, stored, nil
	}
	blocks := binary.BigEndian.Uint32(stored[9:])
	if blocks < minJournalBlocks || blocks > maxJournalBlocks {
		return nil, nil, fmt.Errorf("invalid size of the journal: %d blocks", blocks)
	}
	return &checkpoint{moved: binary.BigEndian.Uint64(stored[1:]), blocks: int(blocks)}, stored[checkpointBytes:], nil
}

// sectorHeader is the start of a sector, without its checksum.
type sectorHeader struct {
	number, previous uint64
	part, parts      int
}

// stamp completes the sector s, which has its payload.
func (h sectorHeader) stamp(s []byte, position int) {
	binary.BigEndian.PutUint64(s[sectorNumberAt:], h.number)
	binary.BigEndian.PutUint64(s[sectorPreviousAt:], h.previous)
	binary.BigEndian.PutUint16(s[sectorPartAt:], uint16(h.part))
	binary.BigEndian.PutUint16(s[sectorPartsAt:], uint16(h.parts))
	binary.BigEndian.PutUint32(s, sumSector(s, position))
}

func sumSector(s []byte, position int) uint32 {
	return crc32.Update(uint32(position), castagnoli(), s[sectorNumberAt:sectorBytes])
}

// ring is the content of a journal. Positions count sectors, and wrap around.
type ring []byte

func blankRing(blocks int, number uint64) ring {
	r := make(ring, blocks*blockBytes)
	for position := range r.sectors() {
		sectorHeader{number: number}.stamp(r.sector(position), position)
	}
	return r
}

func (r ring) sectors() int { return len(r) / sectorBytes }

func (r ring) sector(position int) []byte { return r[position%r.sectors()*sectorBytes:][:sectorBytes] }

func (r ring) header(position int) sectorHeader {
	s := r.sector(position)
	return sectorHeader{
		number:   binary.BigEndian.Uint64(s[sectorNumberAt:]),
		previous: binary.BigEndian.Uint64(s[sectorPreviousAt:]),
		part:     int(binary.BigEndian.Uint16(s[sectorPartAt:])),
		parts:    int(binary.BigEndian.Uint16(s[sectorPartsAt:])),
	}
}

// recordBlocks returns the size of the record for c.
func recordBlocks(c LogChange) uint64 {
	const perBlock = blockSectors * payloadBytes
	size := uint64(recordHeaderBytes+lengthBytes*(1+len(c.Put))+len(c.Metadata)) + c.putBytes()
	return (size + perBlock - 1) / perBlock
}

// recordPlace says which record is written where.
type recordPlace struct {
	number, previous  uint64
	block, ringBlocks int
}

// encodeRecord returns the blocks of the record for c, which deletes nothing. It reuses buffer.
func encodeRecord(buffer []byte, c LogChange, at recordPlace) []byte {
	var first uint64
	if len(c.Put) > 0 {
		first = c.Put[0].Index
	}
	b := binary.BigEndian.AppendUint64(buffer[:0], first)
	b = binary.BigEndian.AppendUint32(b, uint32(len(c.Put)))
	b = append(binary.BigEndian.AppendUint32(b, uint32(len(c.Metadata))), c.Metadata...)
	for _, e := range c.Put {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(e.Value))), e.Value...)
	}

	// Spread the payload over the sectors in place, from the end, where nothing is overwritten.
	h := sectorHeader{number: at.number, previous: at.previous, parts: int(recordBlocks(c)) * blockSectors}
	b = append(b, make([]byte, h.parts*sectorBytes-len(b))...)
	for h.part = h.parts - 1; h.part >= 0; h.part-- {
		s := b[h.part*sectorBytes:][:sectorBytes]
		copy(s[sectorPayloadAt:], b[h.part*payloadBytes:][:payloadBytes])
		h.stamp(s, (at.block*blockSectors+h.part)%(at.ringBlocks*blockSectors))
	}
	return b
}

var errMalformedRecord = errors.New("malformed record")

// decodeRecord decodes the payloads of a record. The result aliases b.
func decodeRecord(b []byte) (c LogChange, err error) {
	if len(b) < recordHeaderBytes {
		return c, errMalformedRecord
	}
	first, count := binary.BigEndian.Uint64(b), uint64(binary.BigEndian.Uint32(b[8:]))
	b = b[recordHeaderBytes:]
	for i := range 1 + count {
		if len(b) < lengthBytes || uint64(len(b)-lengthBytes) < uint64(binary.BigEndian.Uint32(b)) {
			return LogChange{}, errMalformedRecord
		}
		end := lengthBytes + int(binary.BigEndian.Uint32(b))
		if i == 0 {
			c.Metadata = b[lengthBytes:end:end]
		} else {
			c.Put = append(c.Put, Entry{Index: first + i - 1, Value: b[lengthBytes:end:end]})
		}
		b = b[end:]
	}
	return c, nil
}
