package storage

import (
	"encoding/binary"
	"errors"
	"io/fs"
	"path/filepath"
)

// Report is the result of [Inspect].
type Report struct {
	// Term is the node's last term, VoteTerm and VoteCandidate are its last vote.
	Term          uint64
	VoteTerm      uint64
	VoteCandidate string
	// First and Last are the range of the log, both 0 if it is empty. Verified is the index of
	// the last entry before any corruption.
	First, Last, Verified uint64
	// VerifiedTerm is the term of the entry at Verified.
	VerifiedTerm uint64
	// LogErr is nil if the log and the vote are intact. Otherwise it is a [*CorruptError] with the
	// first corrupt entry or page. If the metadata record cannot be read, the fields above are 0.
	LogErr error
	// Covered is the index of the newest snapshot that was ever finished.
	Covered uint64
	// Snapshots are all finished snapshots, newest first.
	Snapshots []Snapshot
	// Unfinished are the names of snapshots that were being written when the process exited.
	// They are harmless.
	Unfinished []string
	// GapErr is a [*GapError] if there is a gap between the snapshots and the log.
	GapErr error
}

// VoteKnown reports whether the term and the vote could be read, which is possible even in a corrupt log.
func (r *Report) VoteKnown() bool { return r.LogErr == nil || r.Last > 0 || r.Term > 0 }

// Empty reports whether the log is intact, but has no entries and records no snapshot.
func (r *Report) Empty() bool { return r.LogErr == nil && r.Last == 0 && r.Covered == 0 }

// Inspect verifies the storage of a stopped node without modifying it. It fails if the directory
// cannot be read. Corruption is recorded in the report, not returned as an error.
func Inspect(dir string) (*Report, error) {
	report := &Report{}
	scanned, err := scanBolt(filepath.Join(dir, LogFile))
	_, corrupt := errors.AsType[*CorruptError](err)
	if err != nil && !corrupt {
		return nil, err
	}

	report.LogErr = err
	if scanned.metadata != nil {
		report.read(scanned.scanResult)
	}

	snapshotDir := filepath.Join(dir, snapshotsDir)
	found, others, err := listSnapshots(snapshotDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	contents := Contents{First: report.First, Last: report.Last, SnapshotIndex: report.Covered}
	for i := range found {
		verifySnapshot(snapshotDir, &found[i]) // stores its error in Corruption
		verifyErr := found[i].Corruption
		if _, corrupt := errors.AsType[*CorruptError](verifyErr); verifyErr != nil && !corrupt {
			return nil, verifyErr // an I/O error
		}
		if verifyErr == nil && contents.Snapshot == 0 { // the first usable snapshot is the newest
			contents.Snapshot = found[i].Index
		}
	}

	report.Snapshots = found
	for _, name := range others {
		if isUnfinished(name) {
			report.Unfinished = append(report.Unfinished, name)
		}
	}
	report.GapErr = CheckGap(dir, contents)
	return report, nil
}

// read copies the range of the log and the vote from a scan that has found the metadata record.
func (r *Report) read(scanned *scanResult) {
	meta := scanned.metadata
	r.First = meta.first
	r.Last = meta.last
	r.Verified = scanned.verified
	r.VerifiedTerm = scanned.lastTerm
	r.Covered = meta.snapshotIndex
	number := func(key string) uint64 {
		if v := meta.stable[key]; len(v) == 8 {
			return binary.BigEndian.Uint64(v)
		}
		return 0
	}
	r.Term = number(keyCurrentTerm)
	r.VoteTerm = number(keyVoteTerm)
	r.VoteCandidate = string(meta.stable[keyVoteCandidate])
}
