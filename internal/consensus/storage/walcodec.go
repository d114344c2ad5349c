package storage

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
)

// This file has the two parts with which [walBackend] stores a raft log in the append-only files ("segments") of
// package wal: the encoding of its records, and the index that finds an entry in them.
//
// A record of the WAL is one [LogChange]. Sizes are in bytes, and numbers are big-endian:
//
//	change = length:4 metadata firstDeleted:8 lastDeleted:8 entry...
//	entry  = index:8 length:4 value

const (
	changeFixed = 4 + 8 + 8 // the bytes of a change without its metadata and entries
	entryFixed  = 8 + 4     // the bytes of an entry without its value
)

// encodeChange appends c to b. starts has the offset of each entry's value in the result.
func encodeChange(b []byte, c LogChange) (record []byte, starts []uint32) {
	b = binary.BigEndian.AppendUint32(b, uint32(len(c.Metadata)))
	b = append(b, c.Metadata...)
	b = binary.BigEndian.AppendUint64(b, c.Delete.First)
	b = binary.BigEndian.AppendUint64(b, c.Delete.Last)
	for _, e := range c.Put {
		b = binary.BigEndian.AppendUint64(b, e.Index)
		b = binary.BigEndian.AppendUint32(b, uint32(len(e.Value)))
		starts = append(starts, uint32(len(b)))
		b = append(b, e.Value...)
	}
	return b, starts
}

// sizeOfChange returns the number of bytes that encodeChange appends.
func sizeOfChange(c LogChange) int {
	size := changeFixed + len(c.Metadata)
	for _, e := range c.Put {
		size += entryFixed + len(e.Value)
	}
	return size
}

// decodeChange is the inverse of encodeChange. The result shares the memory of b.
func decodeChange(b []byte) (c LogChange, starts []uint32, err error) {
	errShort := errors.New("the record is truncated")
	size := len(b)
	if size < changeFixed {
		return LogChange{}, nil, errShort
	}

	metadataBytes := uint64(binary.BigEndian.Uint32(b))
	if uint64(size-changeFixed) < metadataBytes {
		return LogChange{}, nil, errShort
	}

	b = b[4:]
	c.Metadata = b[:metadataBytes]
	b = b[metadataBytes:]
	c.Delete = Range{First: binary.BigEndian.Uint64(b), Last: binary.BigEndian.Uint64(b[8:])}
	b = b[16:]

	for len(b) > 0 {
		if len(b) < entryFixed {
			return LogChange{}, nil, errShort
		}
		index := binary.BigEndian.Uint64(b)
		valueBytes := uint64(binary.BigEndian.Uint32(b[8:]))
		b = b[entryFixed:]

		if uint64(len(b)) < valueBytes {
			return LogChange{}, nil, errShort
		}
		starts = append(starts, uint32(size-len(b)))
		c.Put = append(c.Put, Entry{index, b[:valueBytes]})
		b = b[valueBytes:]
	}
	return c, starts, nil
}

// walIndex maps the indexes of entries to their locations in the WAL. It is not safe for concurrent use.
type walIndex struct {
	// locations[i] belongs to the entry with index base+i. It is zero for an entry that was lost to corruption.
	base      uint64
	locations []location
	// metadata is the metadata record of the newest change.
	metadata *metadata
	// segment is the segment of the newest change.
	segment uint32
}

// location is the position and length of an entry, in 12 bytes.
type location struct {
	at     wal.PayloadPosition
	length uint32
}

// exists reports whether l is the location of an entry. Segments are numbered from 1.
func (l location) exists() bool { return l.at.Segment > 0 }

// visit replays a record at startup.
func (x *walIndex) visit(r wal.ScannedRecord) error {
	c, starts, err := decodeChange(r.Payload)
	if err != nil {
		return fmt.Errorf("record %d: %w", r.Number, err)
	}
	x.metadata, err = decodeMetadata(c.Metadata)
	if err != nil {
		return fmt.Errorf("record %d: %w", r.Number, err)
	}
	x.apply(c, r.At, starts)
	return nil
}

// apply updates the index with a change whose record begins at that position.
func (x *walIndex) apply(c LogChange, at wal.PayloadPosition, starts []uint32) {
	x.segment = at.Segment
	x.remove(c.Delete)
	for i, e := range c.Put {
		valueAt := wal.PayloadPosition{Segment: at.Segment, Offset: at.Offset + starts[i]}
		x.put(e.Index, location{valueAt, uint32(len(e.Value))})
	}
}

// end returns the index after the last location.
func (x *walIndex) end() uint64 { return x.base + uint64(len(x.locations)) }

// remove drops the entries in r from the index.
func (x *walIndex) remove(r Range) {
	empty := r.First == 0 || len(x.locations) == 0
	disjoint := r.Last < x.base || r.First >= x.end()
	if empty || disjoint {
		return
	}

	switch {
	case r.First <= x.base && r.Last+1 >= x.end(): // all entries
		x.locations = nil
	case r.First <= x.base: // a prefix
		x.locations = x.locations[r.Last+1-x.base:]
		x.base = r.Last + 1
	case r.Last+1 >= x.end(): // a suffix
		x.locations = x.locations[:r.First-x.base]
	default: // a range in the middle
		clear(x.locations[r.First-x.base : r.Last+1-x.base])
	}
}

// put stores the location of an entry. Its index is normally x.end(). In a corrupt log it can be anything, so
// put fills a small gap with zero locations. It starts over at an index that is before base or far ahead.
func (x *walIndex) put(index uint64, p location) {
	const maxGap = 1 << 24
	switch {
	case len(x.locations) == 0 || index < x.base || index > x.end()+maxGap:
		x.base = index
		x.locations = append(x.locations[:0:0], p) // in a new array
	case index < x.end():
		x.locations[index-x.base] = p
	default:
		x.locations = append(x.locations, make([]location, index-x.end())...)
		x.locations = append(x.locations, p)
	}
}

// find returns the location of an entry, false if there is none.
func (x *walIndex) find(index uint64) (location, bool) {
	if index < x.base || index >= x.end() {
		return location{}, false
	}
	p := x.locations[index-x.base]
	return p, p.exists()
}

// oldestNeededSegment returns the first segment that must not be deleted: that of the first entry or, in an
// empty log, that of the newest metadata record.
func (x *walIndex) oldestNeededSegment() uint32 {
	for _, p := range x.locations {
		if p.exists() {
			return min(p.at.Segment, x.segment)
		}
	}
	return x.segment
}
