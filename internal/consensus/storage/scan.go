package storage

import (
	"encoding/binary"
	"fmt"
)

// scanResult is the result of verifying a log.
type scanResult struct {
	// metadata is the metadata record, nil until it was read.
	metadata *metadata
	// verified is the index of the last verified entry, or 0 if there is none.
	verified uint64
	// lastTerm is the term of the entry at verified.
	lastTerm uint64

	path string
	sum  uint32 // of the entry at verified, or of the one before the first
}

// begin checks the metadata record, which must come before the entries.
func (m *scanResult) begin(h *metadata) error {
	if h.last < h.first || (h.first == 0) != (h.last == 0) {
		return m.corrupt("metadata record", "invalid index range")
	}
	m.metadata = h
	m.sum = h.before
	return nil
}

func (m *scanResult) addEntry(index uint64, value []byte) error {
	if m.metadata == nil {
		return m.corrupt("metadata record", "record is missing")
	}
	expected := m.next()
	if index != expected {
		return m.corruptEntry(min(index, expected), fmt.Sprintf("found entry %d, expected entry %d; the log spans %d to %d", index, expected, m.metadata.first, m.metadata.last))
	}
	if index > m.metadata.last {
		return m.corruptEntry(index, fmt.Sprintf("the log ends at %d", m.metadata.last))
	}
	if err := verifyEntry(index, value); err != nil {
		return m.corruptEntry(index, err.Error())
	}
	if entryPrevious(value) != m.sum {
		return m.corruptEntry(index, "broken checksum chain")
	}
	m.verified, m.sum, m.lastTerm = index, entrySum(value), binary.BigEndian.Uint64(value[8:])
	return nil
}

// next returns the index that the next entry must have.
func (m *scanResult) next() uint64 {
	if m.verified == 0 {
		return m.metadata.first
	}
	return m.verified + 1
}

// finish returns an error if entries are missing at the end.
func (m *scanResult) finish() error {
	switch {
	case m.metadata == nil:
		return m.corrupt("metadata record", "record is missing")
	case m.verified != m.metadata.last:
		return m.corruptEntry(m.next(), fmt.Sprintf("entry is missing; the log spans %d to %d", m.metadata.first, m.metadata.last))
	case m.sum != m.metadata.sum:
		return m.corruptEntry(m.metadata.last, "last entry does not match the metadata record")
	}
	return nil
}

func (m *scanResult) corrupt(location, problem string) error {
	return &CorruptError{File: m.path, Location: location, Problem: problem}
}

func (m *scanResult) corruptEntry(index uint64, problem string) error {
	return corruptEntry(m.path, index, problem)
}

func corruptEntry(path string, index uint64, problem string) *CorruptError {
	return &CorruptError{File: path, Location: fmt.Sprintf("entry %d", index), Index: index, Problem: problem}
}
