package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// This file verifies raft.db, the log in bbolt's format, before it is opened. Besides corruption, it detects a disk
// that has lost recent writes.
//
// Every write stores a "metadata record", which says which entries the log must have. The record is wrapped in a
// [seal], which adds two things:
//
//   - The number of the bbolt transaction that wrote it. If the file has later transactions, the record may be stale.
//   - The entries that are "pending" deletion. raft-boltdb cannot write and delete in one transaction, so a truncation
//     takes two: the first writes the seal, and the second deletes the entries. A crash can come between them.

// These are raft-boltdb's two buckets. boltLogs has the entries and the seal. boltConf is meant for the vote, but stays
// empty, because the vote is in the metadata record.
const (
	boltLogs = "logs"
	boltConf = "conf"
)

// boltScan reads and verifies a raft.db, one entry at a time. boltScan itself checks the seal. The embedded scanResult,
// in scan.go, checks the entries: its method begin takes the metadata record, addEntry takes each entry in order, and
// finish checks that none is missing at the end.
type boltScan struct {
	*scanResult
	pages  *pages // reads the file without bbolt
	coder  *boltCoder
	seal   seal
	ending boltEnding
	// pendingFound is the number of pending entries that still exist.
	pendingFound uint64
	// checkpoint is nil unless the log continues in the journal, with tail.
	checkpoint *checkpoint
	tail       journalTail
}

// boltEnding is what has happened to a file since its seal was written.
type boltEnding int

const (
	endsInvalid        boltEnding = iota // anything not listed below: the seal is stale, or the file was altered
	endsSealed                           // nothing, and no deletion is pending
	endsBeforeDeletion                   // nothing, so all the pending entries still exist
	endsAfterDeletion                    // one transaction, which has deleted them all
	endsAfterOpen                        // one empty transaction, which raft-boltdb makes whenever it opens the file
)

// endingOf compares the file's newest transaction with the one that wrote the seal. A node never makes two transactions
// in a row without writing a seal, so at most one can follow it. If transaction 7 wrote the seal, the file can end in
// these ways:
//
//	Transaction 7                Transaction 8         Ending
//	seal                         none                  endsSealed
//	seal                         empty, from an open   endsAfterOpen
//	seal with pending entries    none                  endsBeforeDeletion
//	seal with pending entries    deletes the entries   endsAfterDeletion
func endingOf(p *pages, sealed seal) boltEnding {
	transactionsSince := p.meta.transaction - sealed.transaction
	hasPending := sealed.pending != Range{}
	switch {
	case transactionsSince == 0 && hasPending:
		return endsBeforeDeletion
	case transactionsSince == 0:
		return endsSealed
	case transactionsSince == 1 && hasPending:
		return endsAfterDeletion
	case transactionsSince == 1 && p.lastTransactionEmpty:
		return endsAfterOpen
	default:
		return endsInvalid
	}
}

// scanBolt verifies the file at path, and its journal if it has one, without modifying them. No other process may have
// them open. If the log is corrupt, the result covers the intact prefix.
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
	return s.checkComplete()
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

// visit verifies one key of the file. Both of scan's walks call it, so it sees the seal twice.
func (s *boltScan) visit(bucket string, key, value []byte) error {
	if bucket != boltLogs || len(key) != 8 {
		return s.corrupt("bucket list", fmt.Sprintf("unexpected key in bucket %q", bucket))
	}
	index := binary.BigEndian.Uint64(key)
	if index != metadataIndex {
		return s.visitEntry(index, value)
	}
	sealIsVerified := s.metadata != nil // visitSeal has set it in the first walk, through s.begin
	if sealIsVerified {
		return nil
	}
	return s.visitSeal(value)
}

// visitSeal verifies that the seal is the newest one, and decodes its metadata record.
func (s *boltScan) visitSeal(value []byte) error {
	data, err := s.coder.decode(metadataIndex, value)
	if err != nil {
		return s.corrupt("metadata record", err.Error())
	}
	s.seal, err = decodeSeal(data)
	if err != nil {
		return s.corrupt("metadata record", err.Error())
	}

	s.ending = endingOf(s.pages, s.seal)
	if s.ending == endsInvalid {
		problem := fmt.Sprintf("written by transaction %d, expected %d", s.seal.transaction, s.pages.meta.transaction)
		return s.corrupt("metadata record", problem)
	}

	var newest []byte
	s.checkpoint, newest, err = cutCheckpoint(s.seal.metadata)
	if err != nil {
		return s.corrupt("metadata record", err.Error())
	}
	if s.checkpoint != nil {
		s.tail, err = scanJournal(filepath.Dir(s.path), *s.checkpoint)
		if err != nil {
			return err
		}
	}
	// The journal only appends, so its newest metadata record describes the entries of both files.
	if s.tail.blocks > 0 {
		newest = s.tail.change.Metadata
	}
	record, err := decodeMetadata(newest)
	if err != nil {
		return s.corrupt("metadata record", err.Error())
	}
	return s.begin(record)
}

// visitEntry verifies an entry, which is either pending deletion or part of the log.
func (s *boltScan) visitEntry(index uint64, value []byte) error {
	data, err := s.coder.decode(index, value)
	if err != nil {
		return s.corruptEntry(index, err.Error())
	}
	if s.seal.pending.has(index) {
		return s.addPending(index, data)
	}
	return s.addEntry(index, data)
}

// addPending verifies and counts an entry that is pending deletion.
func (s *boltScan) addPending(index uint64, value []byte) error {
	if err := verifyEntry(index, value); err != nil {
		return s.corruptEntry(index, err.Error())
	}
	s.pendingFound++
	return nil
}

// checkComplete verifies that nothing is missing, and that there is nothing else in the file.
func (s *boltScan) checkComplete() error {
	for _, e := range s.tail.change.Put {
		if err := s.addEntry(e.Index, e.Value); err != nil {
			return err
		}
	}
	if err := s.finish(); err != nil {
		return err
	}
	if want := []string{boltConf, boltLogs}; !slices.Equal(s.pages.buckets, want) {
		return s.corrupt("bucket list", fmt.Sprintf("found %q, expected %q", s.pages.buckets, want))
	}

	// A deletion is atomic: all pending entries exist before it, and none afterward.
	var want uint64
	if s.ending == endsBeforeDeletion {
		want = s.seal.pending.size()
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
