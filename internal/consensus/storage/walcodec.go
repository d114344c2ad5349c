package storage

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
)

// A record of the WAL is one [LogChange]. Sizes are in bytes, and numbers are big-endian:
//
//	change = length:4 metadata firstDeleted:8 lastDeleted:8 entry...
//	entry  = index:8 length:4 value

const (
	changeFixed = 20
	entryFixed  = 12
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

// decodeChange decodes the change in b, and aliases b.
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
	// base is the index of the entry at locations[0]. A location with segment 0 has no entry.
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

// visit applies a record that was read.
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

func (x *walIndex) remove(r Range) {
	empty := r.First == 0 || len(x.locations) == 0
	disjoint := r.Last < x.base || r.First >= x.end()
	if empty || disjoint {
		return
	}

	switch {
	case r.First <= x.base && r.Last+1 >= x.end():
		x.locations = nil
	case r.First <= x.base:
		x.locations = x.locations[r.Last+1-x.base:]
		x.base = r.Last + 1
	case r.Last+1 >= x.end():
		x.locations = x.locations[:r.First-x.base]
	default:
		clear(x.locations[r.First-x.base : r.Last+1-x.base])
	}
}

// put stores the location of an entry. If its index is far from the others, which happens only
// with corrupt logs, it replaces them all.
func (x *walIndex) put(index uint64, p location) {
	const farthest = 1 << 24
	switch {
	case len(x.locations) == 0 || index < x.base || index > x.end()+farthest:
		x.base = index
		x.locations = append(x.locations[:0:0], p)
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
	return p, p.at.Segment > 0
}

// needed returns the first segment that has an entry of the log or the newest change.
func (x *walIndex) needed() uint32 {
	for _, p := range x.locations {
		if p.at.Segment > 0 {
			return min(p.at.Segment, x.segment)
		}
	}
	return x.segment
}
