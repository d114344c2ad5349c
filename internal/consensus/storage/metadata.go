package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// metadata is the metadata record, which is stored with every write. It holds raft's term and vote, and says
// which entries the log must have, so that lost ones are detected. It is immutable: each write replaces it
// with a modified copy.
type metadata struct {
	// first and last are the range of the log, both 0 if it is empty.
	first, last uint64
	// Each entry includes the checksum of its predecessor. These are the two ends of that chain: the checksum
	// of the entry before first, and that of the last entry. Both are 0 if the log is empty.
	sumBeforeFirst, lastSum uint32
	// snapshotIndex is the index of the newest snapshot that was ever finished on this node.
	snapshotIndex uint64
	// stable holds the keys and values of raft's stable store.
	stable map[string][]byte
}

// hasEntry reports whether index is within the log.
func (m *metadata) hasEntry(index uint64) bool { return Range{m.first, m.last}.has(index) }

// The format of a metadata record, with sizes in bytes and big-endian numbers:
//
//	format          1
//	first           8
//	last            8
//	sumBeforeFirst  4
//	lastSum         4
//	snapshotIndex   8
//	stable          each key and its value, ascending by key; both are preceded by a length of 2 bytes
//
// The record itself does not show whether it is the newest one. The backend checks that with a [seal].

const (
	metadataFormat     = 1
	metadataFixedBytes = 33 // all fields before stable
	// maxStableBytes limits a key and a value. raft has three short ones.
	maxStableBytes = 4096
)

func (m *metadata) encode() []byte {
	b := append(make([]byte, 0, 256), metadataFormat) // enough for a term and a vote
	b = binary.BigEndian.AppendUint64(b, m.first)
	b = binary.BigEndian.AppendUint64(b, m.last)
	b = binary.BigEndian.AppendUint32(b, m.sumBeforeFirst)
	b = binary.BigEndian.AppendUint32(b, m.lastSum)
	b = binary.BigEndian.AppendUint64(b, m.snapshotIndex)
	for _, key := range slices.Sorted(maps.Keys(m.stable)) {
		b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
		b = append(b, key...)
		b = binary.BigEndian.AppendUint16(b, uint16(len(m.stable[key])))
		b = append(b, m.stable[key]...)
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

	m := &metadata{
		first:          binary.BigEndian.Uint64(b[1:]),
		last:           binary.BigEndian.Uint64(b[9:]),
		sumBeforeFirst: binary.BigEndian.Uint32(b[17:]),
		lastSum:        binary.BigEndian.Uint32(b[21:]),
		snapshotIndex:  binary.BigEndian.Uint64(b[25:]),
		stable:         map[string][]byte{},
	}
	for b = b[metadataFixedBytes:]; len(b) > 0; {
		var key, value []byte
		var hasKey, hasValue bool
		key, b, hasKey = cutText(b)
		value, b, hasValue = cutText(b)
		if !hasKey || !hasValue {
			return nil, errors.New("truncated value")
		}
		m.stable[string(key)] = value
	}
	return m, nil
}

// cutText returns a copy of the length-prefixed text at the start of b, and the bytes after it.
func cutText(b []byte) (text, rest []byte, ok bool) {
	if len(b) < 2 || len(b)-2 < int(binary.BigEndian.Uint16(b)) {
		return nil, nil, false
	}
	end := 2 + int(binary.BigEndian.Uint16(b))
	return slices.Clone(b[2:end]), b[end:], true
}

// with returns a copy of m in which key has that value.
func (m *metadata) with(key string, value []byte) *metadata {
	next := *m
	next.stable = maps.Clone(m.stable)
	next.stable[key] = slices.Clone(value)
	return &next
}
