package storage

import (
	"encoding/binary"
	"fmt"
)

// scanResult verifies the entries of a log against its metadata record, and holds the result. [boltScan]
// calls begin with the record, addEntry for each entry in order, and then finish.
type scanResult struct {
	// metadata is the metadata record, nil until it was read.
	metadata *metadata
	// verified is the index of the last verified entry, or 0 if there is none.
	verified uint64
	// lastTerm is the term of the entry at verified.
	lastTerm uint64

	path string
	// sum is the checksum that the next entry must name as that of its predecessor.
	sum uint32
}

// begin checks the metadata record, which must come before the entries.
func (s *scanResult) begin(record *metadata) error {
	onlyOneIsZero := (record.first == 0) != (record.last == 0) // an empty log has 0 for both
	if record.last < record.first || onlyOneIsZero {
		return s.corrupt("metadata record", "invalid index range")
	}
	s.metadata = record
	s.sum = record.sumBeforeFirst
	return nil
}

// addEntry checks that an entry has the next index, is intact, and continues the chain of checksums.
func (s *scanResult) addEntry(index uint64, value []byte) error {
	if s.metadata == nil {
		return s.corrupt("metadata record", "record is missing")
	}
	expected := s.next()
	if index != expected {
		return s.corruptEntry(
			min(index, expected), // the surplus entry, or the missing one
			fmt.Sprintf("found entry %d, expected entry %d; the log spans %d to %d",
				index, expected, s.metadata.first, s.metadata.last),
		)
	}

	if index > s.metadata.last {
		return s.corruptEntry(index, fmt.Sprintf("the log ends at %d", s.metadata.last))
	}
	if err := verifyEntry(index, value); err != nil {
		return s.corruptEntry(index, err.Error())
	}
	if entryPrevious(value) != s.sum {
		return s.corruptEntry(index, "broken checksum chain")
	}

	s.verified = index
	s.sum = entrySum(value)
	s.lastTerm = binary.BigEndian.Uint64(value[entryTermAt:])
	return nil
}

// next returns the index that the next entry must have.
func (s *scanResult) next() uint64 {
	if s.verified == 0 {
		return s.metadata.first
	}
	return s.verified + 1
}

// finish returns an error if entries are missing at the end.
func (s *scanResult) finish() error {
	switch {
	case s.metadata == nil:
		return s.corrupt("metadata record", "record is missing")
	case s.verified != s.metadata.last:
		return s.corruptEntry(
			s.next(),
			fmt.Sprintf("entry is missing; the log spans %d to %d", s.metadata.first, s.metadata.last),
		)
	case s.sum != s.metadata.lastSum:
		return s.corruptEntry(s.metadata.last, "last entry does not match the metadata record")
	}
	return nil
}

func (s *scanResult) corrupt(location, problem string) error {
	return &CorruptError{File: s.path, Location: location, Problem: problem}
}

func (s *scanResult) corruptEntry(index uint64, problem string) error {
	return corruptEntry(s.path, index, problem)
}

func corruptEntry(path string, index uint64, problem string) *CorruptError {
	return &CorruptError{File: path, Location: fmt.Sprintf("entry %d", index), Index: index, Problem: problem}
}
