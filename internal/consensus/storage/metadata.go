package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// metadata is the metadata record. It is immutable: each write replaces it with a modified copy.
type metadata struct {
	// first and last are the range of the log, both 0 if it is empty.
	first, last uint64
	// before is the checksum of the entry before first, sum that of the last one; both 0 if the
	// log is empty.
	before, sum uint32
	// snapshotIndex is the index of the newest snapshot that was ever finished on this node.
	snapshotIndex uint64
	// stable holds the keys and values of raft's stable store.
	stable map[string][]byte
}

// The format of a metadata record, numbers big-endian: format 1, first 8, last 8, before 4,
// sum 4, snapshotIndex 8, then for each key, ascending, the length of the key 2, the key,
// the length of the value 2, the value.
//
// The backend makes sure that the record is the newest one: for raft.db, see seal.

const (
	metadataFormat     = 1
	metadataFixedBytes = 33
	// maxStableBytes limits a key and a value. raft has three short ones.
	maxStableBytes = 4096
)

func (h *metadata) encode() []byte {
	b := append(make([]byte, 0, 256), metadataFormat) // enough for a term and a vote
	b = binary.BigEndian.AppendUint64(b, h.first)
	b = binary.BigEndian.AppendUint64(b, h.last)
	b = binary.BigEndian.AppendUint32(b, h.before)
	b = binary.BigEndian.AppendUint32(b, h.sum)
	b = binary.BigEndian.AppendUint64(b, h.snapshotIndex)
	for _, key := range slices.Sorted(maps.Keys(h.stable)) {
		b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
		b = append(b, key...)
		b = binary.BigEndian.AppendUint16(b, uint16(len(h.stable[key])))
		b = append(b, h.stable[key]...)
	}
	return b
}

func decodeMetadata(b []byte) (*metadata, error) {
	if len(b) < metadataFixedBytes {
		return nil, errors.New("record is too short")
	}
	if b[0] != metadataFormat {
		return nil, fmt.Errorf("record has format %d, this binary supports %d: upgrade leasenode", b[0], metadataFormat)
	}
	h := &metadata{
		first: binary.BigEndian.Uint64(b[1:]), last: binary.BigEndian.Uint64(b[9:]),
		before: binary.BigEndian.Uint32(b[17:]), sum: binary.BigEndian.Uint32(b[21:]),
		snapshotIndex: binary.BigEndian.Uint64(b[25:]), stable: map[string][]byte{},
	}
	for b = b[metadataFixedBytes:]; len(b) > 0; {
		var key, value []byte
		var ok1, ok2 bool
		key, b, ok1 = cutText(b)
		value, b, ok2 = cutText(b)
		if !ok1 || !ok2 {
			return nil, errors.New("truncated value")
		}
		h.stable[string(key)] = value
	}
	return h, nil
}

func cutText(b []byte) (text, rest []byte, ok bool) {
	if len(b) < 2 || len(b)-2 < int(binary.BigEndian.Uint16(b)) {
		return nil, nil, false
	}
	end := 2 + int(binary.BigEndian.Uint16(b))
	return slices.Clone(b[2:end]), b[end:], true
}

// with returns a copy of h in which key has that value.
func (h *metadata) with(key string, value []byte) *metadata {
	next := *h
	next.stable = maps.Clone(h.stable)
	next.stable[key] = slices.Clone(value)
	return &next
}
