package storage

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// journalTail is the part of a log that is in the journal, and not yet in raft.db.
type journalTail struct {
	// change is the sum of those records. It is zero if there are none.
	change LogChange
	// newest is the number of the last of them, or that of the checkpoint.
	newest uint64
	// blocks is their size, and end the block after them.
	blocks, end int
	// last has the blocks of the last of them.
	last []byte
	// highest is the highest number in the file. It exceeds newest if a crash has torn a write.
	highest uint64
	// repairs has new content for each free block with an invalid sector, by its position in blocks.
	repairs map[int][]byte
}

// readRing returns the records that follow a checkpoint, or a [*CorruptError] for the file at path.
//
// The record with the highest number may be torn, and was then never acknowledged. Any one of its sectors names the
// record before it, which was. So that must be whole, and so on back to the checkpoint.
func readRing(path string, r ring, from checkpoint) (journalTail, error) {
	corrupt := func(number uint64, problem string) (journalTail, error) {
		return journalTail{}, &CorruptError{File: path, Location: fmt.Sprintf("record %d", number), Problem: problem}
	}
	var repairs map[int][]byte
	found, highest, err := r.index(path, from.blocks)
	if err != nil {
		r, repairs = r.repaired(from.moved)
		found, highest, err = r.index(path, from.blocks)
	}
	if err != nil {
		return journalTail{}, err
	}
	if highest < from.moved {
		return corrupt(from.moved, "the file is older than "+LogFile+", or belongs to another log")
	}

	tail := journalTail{newest: from.moved, highest: highest, repairs: repairs}
	var changes []LogChange // the newest first
	for number := highest; number != from.moved; {
		position, exists := found[number]
		if !exists {
			return corrupt(number, "an acknowledged write is missing")
		}
		h := r.header(position)
		if h.previous >= number || h.previous < from.moved {
			return corrupt(number, "the record does not continue "+LogFile)
		}
		record, end := r.record(position)
		whole := record != nil
		if !whole && number != highest {
			return corrupt(number, "an acknowledged write is incomplete")
		}
		if whole {
			c, err := decodeRecord(record.payloads())
			if err != nil {
				return corrupt(number, err.Error())
			}
			if changes == nil {
				tail.newest, tail.last, tail.end, tail.change.Metadata = number, record, end, c.Metadata
			}
			changes = append(changes, c)
			tail.blocks += h.parts / blockSectors
		}
		number = h.previous
	}
	for _, c := range slices.Backward(changes) {
		tail.change.Put = append(tail.change.Put, c.Put...)
	}
	return tail, nil
}

// repaired returns r with a blank sector for each invalid one in a free block, and the blocks that have changed. It does
// not modify r.
func (r ring) repaired(moved uint64) (_ ring, repairs map[int][]byte) {
	for position := range len(r) / blockBytes * blockSectors {
		if r.isValid(position) {
			continue
		}
		block := position / blockSectors
		number, isFree := r.freeBlockNumber(block, moved)
		if !isFree {
			continue
		}
		if repairs == nil {
			r, repairs = slices.Clone(r), map[int][]byte{}
		}
		clear(r.sector(position))
		sectorHeader{number: number}.stamp(r.sector(position), position)
		repairs[block] = r[block*blockBytes:][:blockBytes]
	}
	return r, repairs
}

// freeBlockNumber reports whether a block has valid sectors, and only of moved records. If so, it returns the number of
// one. A record fills whole blocks, so a later one that was acknowledged there would have replaced all of them.
func (r ring) freeBlockNumber(block int, moved uint64) (number uint64, isFree bool) {
	for position := block * blockSectors; position < (block+1)*blockSectors; position++ {
		if !r.isValid(position) {
			continue
		}
		number, isFree = r.header(position).number, true
		if number > moved {
			return 0, false
		}
	}
	return number, isFree
}

func (r ring) isValid(position int) bool {
	s := r.sector(position)
	return binary.BigEndian.Uint32(s) == sumSector(s, position)
}

// index verifies the size and all checksums. It returns the position of one sector of each record, and the highest
// number.
func (r ring) index(path string, blocks int) (found map[uint64]int, highest uint64, err error) {
	if len(r) != blocks*blockBytes {
		problem := fmt.Sprintf("file does not have %d bytes", blocks*blockBytes)
		return nil, 0, &CorruptError{File: path, Location: "file contents", Problem: problem}
	}
	found = map[uint64]int{}
	for position := range r.sectors() {
		if !r.isValid(position) {
			return nil, 0, &CorruptError{File: path, Location: fmt.Sprintf("sector %d", position), Problem: "checksum mismatch"}
		}
		number := r.header(position).number
		found[number] = position
		highest = max(highest, number)
	}
	return found, highest, nil
}

// record returns a copy of the record that has a sector at position, and the block after it, or nil unless it is whole.
func (r ring) record(position int) (record ring, end int) {
	h := r.header(position)
	start := position + r.sectors() - h.part
	isPossible := h.part < h.parts && h.parts <= r.sectors() && h.parts%blockSectors == 0 && start%blockSectors == 0
	if !isPossible {
		return nil, 0
	}
	for h.part = 0; h.part < h.parts; h.part++ {
		if r.header(start+h.part) != h {
			return nil, 0
		}
		record = append(record, r.sector(start+h.part)...)
	}
	return record, (start + h.parts) % r.sectors() / blockSectors
}

func (r ring) payloads() (b []byte) {
	for position := range r.sectors() {
		b = append(b, r.sector(position)[sectorPayloadAt:]...)
	}
	return b
}
