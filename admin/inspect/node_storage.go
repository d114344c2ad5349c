package inspect

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// This file reports on the log, the vote and the snapshots of a [dataDir].

// readStorage reads the log, the vote and the snapshots.
func (n *dataDir) readStorage() error {
	path := n.logPath()
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return n.reportMissingLog(path)
	}
	stored, err := storage.Inspect(n.report.Dir)
	if err != nil {
		return err
	}
	n.stored = stored
	n.report.Log = &LogReport{
		FirstIndex:    stored.First,
		LastIndex:     stored.Last,
		VerifiedIndex: stored.Verified,
		OK:            stored.LogErr == nil,
	}
	if stored.VoteKnown() {
		n.report.Vote = &Vote{Term: stored.Term, VotedInTerm: stored.VoteTerm, VotedFor: stored.VoteCandidate}
	}

	// LogErr reports a corrupt log, and GapErr entries that are in neither the log nor a usable snapshot. An empty log
	// is corrupt too if Joined is set, which happens once the node has stored its first entry.
	errs := []error{stored.LogErr, stored.GapErr}
	hadEntries := n.identity != nil && n.identity.Joined
	if hadEntries && stored.Empty() {
		errs = append(errs, &storage.CorruptError{
			File:     path,
			Location: "file contents",
			Problem:  fmt.Sprintf("log is empty, but %s records that it had entries", peer.IdentityFile),
		})
	}

	for _, err := range errs {
		if err == nil {
			continue
		}
		if err := n.addCorruption(PartLog, err); err != nil {
			return err
		}
	}
	return n.readSnapshots()
}

// reportMissingLog adds a problem, unless the node may have stopped before it created its log. Such a node has
// never stored an entry, and has no directory for snapshots.
func (n *dataDir) reportMissingLog(path string) error {
	_, err := os.Stat(n.path(snapshotsDir))
	if n.identity != nil && !n.identity.Joined && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return n.addCorruption(PartLog, &storage.CorruptError{
		File:     path,
		Location: "directory entry",
		Problem:  "log is missing",
	})
}

// addCorruption adds a problem if err reports corruption, and returns any other error.
func (n *dataDir) addCorruption(part string, err error) error {
	p := Problem{Kind: Corrupt, Part: part, Message: err.Error()}
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); ok {
		p.File = corrupt.File
		p.Location = corrupt.Location
		p.Index = corrupt.Index
	} else if gap, ok := errors.AsType[*storage.GapError](err); ok {
		p.File = n.logPath()
		p.Location = fmt.Sprintf("entry %d", gap.From)
		p.Index = gap.From
	} else {
		return err
	}
	n.addProblem(p)
	return nil
}

// readSnapshots adds the snapshots to the report, and a problem for each corrupt one.
func (n *dataDir) readSnapshots() error {
	n.report.UnfinishedSnapshots = append(n.report.UnfinishedSnapshots, n.stored.Unfinished...)
	for i := range n.stored.Snapshots {
		s := &n.stored.Snapshots[i]
		n.correctPosition(s)
		n.report.Snapshots = append(n.report.Snapshots, SnapshotReport{
			Name:    s.ID,
			Index:   s.Index,
			Term:    s.Term,
			Bytes:   s.Size,
			Created: s.Created.UTC(),
			Usable:  s.Corruption == nil,
		})
		if s.Corruption == nil {
			continue
		}

		corrupt, ok := errors.AsType[*storage.CorruptError](s.Corruption)
		if !ok {
			return s.Corruption
		}
		n.addProblem(Problem{
			Kind:     Corrupt,
			Part:     PartSnapshot,
			File:     corrupt.File,
			Location: corrupt.Location,
			Index:    s.Index,
			Message: fmt.Sprintf("%s is corrupt at %s: %s; the node skips this snapshot at startup",
				corrupt.File, corrupt.Location, corrupt.Problem),
		})
	}
	return nil
}

// correctPosition sets the index and term of s to those of the last entry that it contains. A node keeps
// applying entries after raft has named a snapshot, so they can be later than the name says. Errors are ignored
// here, because the replay reports them.
func (n *dataDir) correctPosition(s *storage.Snapshot) {
	file, err := os.Open(n.path(snapshotsDir, s.ID, snapshotFile))
	if err != nil {
		return
	}
	defer func() { _ = file.Close() }()
	if index, term, err := fsm.SnapshotPosition(file, fsm.EntryVersion); err == nil && s.Corruption == nil && index > s.Index {
		s.Index = index
		s.Term = term
	}
}
