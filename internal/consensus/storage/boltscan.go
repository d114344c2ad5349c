package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
)

// The file contains raft-boltdb's two buckets. boltLogs has the entries and the metadata record. boltConf is
// meant for the vote, but stays empty, because we store the vote in that record.
const (
	boltLogs = "logs"
	boltConf = "conf"
)

// boltScan reads and verifies a raft.db, one entry at a time, before the file is opened. The embedded
// scanResult checks the entries against the metadata record. boltScan checks that this record is the newest.
//
// The record is stored in a [seal], with the number of the bbolt transaction that wrote it. If that is 40, the
// file must end in one of three ways:
//
//   - The newest transaction is 40. Any entries that the seal lists as "pending" deletion all still exist.
//   - It is 41, and has deleted all the pending entries.
//   - It is 41, and has changed nothing. raft-boltdb makes such a transaction whenever it opens the file.
type boltScan struct {
	*scanResult
	pages *pages // reads the file without bbolt
	coder *boltCoder
	seal  seal
	// pendingFound is the number of pending entries that still exist.
	pendingFound uint64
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
	// The entries are verified against the metadata record, which has the highest key. So read that first.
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

	newestTx := s.pages.meta.transaction
	sealTx := s.seal.transaction
	// One transaction may follow the record: the pending deletion, or an empty one.
	mayBeFollowed := s.seal.pending != Range{} || s.pages.lastTransactionEmpty
	isCurrent := sealTx == newestTx || (mayBeFollowed && sealTx+1 == newestTx)
	if !isCurrent {
		return s.corrupt("metadata record", fmt.Sprintf("written by transaction %d, expected %d", sealTx, newestTx))
	}

	record, err := decodeMetadata(s.seal.metadata)
	if err != nil {
		return s.corrupt("metadata record", err.Error())
	}
	return s.scanResult.begin(record)
}

// addPending verifies and counts an entry that is pending deletion.
func (s *boltScan) addPending(index uint64, value []byte) error {
	if err := verifyEntry(index, value); err != nil {
		return s.corruptEntry(index, err.Error())
	}
	s.pendingFound++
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
	if s.pendingFound != want {
		pending := s.seal.pending
		return s.corrupt(
			fmt.Sprintf("entries %d to %d", pending.First, pending.Last),
			fmt.Sprintf("found %d entries pending truncation, expected %d", s.pendingFound, want),
		)
	}
	return nil
}

// complete reports whether the newest transaction wrote the metadata record, and no deletion is
// pending.
func (s *boltScan) complete() bool {
	return s.seal.transaction == s.pages.meta.transaction && s.seal.pending == Range{}
}
