package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
)

// The file contains raft-boltdb's two buckets. The log bucket includes the metadata record. The
// stable bucket stays empty, because its values are in that record.
const (
	boltLogs = "logs"
	boltConf = "conf"
)

// boltScan reads and verifies a raft.db, one entry at a time.
//
// The metadata record has the number of the transaction that wrote it. That must be the
// newest one of the file. There are two exceptions, transactions without a metadata record that
// can follow one: the deletion of the pending entries, and the empty transaction with which
// raft-boltdb creates its buckets at each start. Their effects are verified: either all pending
// entries exist or none, and an empty transaction does not move the root page.
type boltScan struct {
	*scanResult
	pages *pages
	coder *boltCoder
	seal  seal
	// left is the number of pending entries that still exist.
	left uint64
}

// scanBolt verifies the file at path without modifying it. No other process may have it open. If it
// is corrupt, the result covers the intact prefix.
func scanBolt(path string) (*boltScan, error) {
	s := &boltScan{scanResult: &scanResult{path: path}, coder: newBoltCoder()}
	f, err := os.Open(path)
	if err != nil {
		return s, fmt.Errorf("open the log: %w", err)
	}
	err = s.scan(f)
	return s, errors.Join(err, f.Close())
}

func (s *boltScan) scan(f *os.File) error {
	if err := lockShared(f); err != nil {
		return err
	}
	p, err := pagesOf(f, s.path)
	if err != nil {
		return err
	}

	s.pages = p
	// The entries are verified against the metadata record, so it is read first.
	if err := p.walk(lastKey, s.visit); err != nil {
		return err
	}
	if err := p.walk(allKeys, s.visit); err != nil {
		return err
	}
	return s.finish()
}

// pagesOf reads the meta pages of f.
func pagesOf(f *os.File, path string) (*pages, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("scan the log: %w", err)
	}
	return openPages(f, path, info.Size())
}

// newestTransaction returns the number of the newest transaction of the file at path. The file
// can be open.
func newestTransaction(path string) (uint64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, fmt.Errorf("open the log: %w", err)
	}
	p, err := pagesOf(f, path)
	err = errors.Join(err, f.Close())
	if err != nil {
		return 0, err
	}
	return p.meta.transaction, nil
}

// visit verifies one key of the file: the metadata record, an entry that is pending deletion, or an entry of
// the log.
func (s *boltScan) visit(bucket string, key, value []byte) error {
	if bucket != boltLogs || len(key) != 8 {
		return s.corrupt("bucket list", fmt.Sprintf("unexpected key in bucket %q", bucket))
	}
	index := binary.BigEndian.Uint64(key)
	data, err := s.coder.decode(index, value)
	switch {
	case index == metadataIndex && s.metadata != nil:
		return nil // verified by the first walk
	case index == metadataIndex && err != nil:
		return s.corrupt("metadata record", err.Error())
	case err != nil:
		return s.corruptEntry(index, err.Error())
	case index == metadataIndex:
		return s.begin(data)
	case s.seal.pending.has(index):
		return s.addPending(index, data)
	default:
		return s.addEntry(index, data)
	}
}

// begin verifies that the metadata record is the newest one, and decodes it.
func (s *boltScan) begin(data []byte) error {
	var err error
	s.seal, err = decodeSeal(data)
	if err != nil {
		return s.corrupt("metadata record", err.Error())
	}

	newest := s.pages.meta.transaction
	wrote := s.seal.transaction
	// One transaction may follow the record: the pending deletion, or an empty one.
	mayBeFollowed := s.seal.pending != Range{} || s.pages.unchanged
	isCurrent := wrote == newest || (mayBeFollowed && wrote+1 == newest)
	if !isCurrent {
		return s.corrupt("metadata record", fmt.Sprintf("written by transaction %d, expected %d", wrote, newest))
	}

	h, err := decodeMetadata(s.seal.metadata)
	if err != nil {
		return s.corrupt("metadata record", err.Error())
	}
	return s.scanResult.begin(h)
}

// addPending verifies and counts an entry that is pending deletion.
func (s *boltScan) addPending(index uint64, value []byte) error {
	if err := verifyEntry(index, value); err != nil {
		return s.corruptEntry(index, err.Error())
	}
	s.left++
	return nil
}

// finish verifies that nothing is missing, and that there is nothing else in the file.
func (s *boltScan) finish() error {
	if err := s.scanResult.finish(); err != nil {
		return err
	}
	if want := []string{boltConf, boltLogs}; !slices.Equal(s.pages.buckets, want) {
		return s.corrupt("bucket list", fmt.Sprintf("found %q, expected %q", s.pages.buckets, want))
	}

	want := s.seal.pending.size()
	if s.seal.transaction != s.pages.meta.transaction {
		want = 0 // the transaction after the record has deleted them
	}
	if s.left != want {
		pending := s.seal.pending
		return s.corrupt(
			fmt.Sprintf("entries %d to %d", pending.First, pending.Last),
			fmt.Sprintf("found %d entries pending truncation, expected %d", s.left, want),
		)
	}
	return nil
}

// complete reports whether the newest transaction wrote the metadata record, and no deletion is
// pending.
func (s *boltScan) complete() bool {
	return s.seal.transaction == s.pages.meta.transaction && s.seal.pending == Range{}
}
