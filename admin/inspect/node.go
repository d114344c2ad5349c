package inspect

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// dataDir is the data directory of a node, with what was found in it.
type dataDir struct {
	NodeReport // the findings, as they are printed
	problems   []Problem
	// scratch is a temporary directory, created on demand.
	scratch string
	// empty is true if the directory is missing or has no node data.
	empty bool
	// identity is nil if the identity file is missing or corrupt.
	identity *peer.Identity
	// stored is what package storage has found in the log and the snapshots, or nil if there is no log. Its
	// fields Log and Gap are errors: corruption in the log, and entries that are missing between it and the
	// snapshots.
	stored *storage.Report
	// log gives access to the entries. It is nil if the log is missing, is corrupt, or has such a gap.
	log *logCopy
	// digest is the state digest to compare, computed at digestIndex. It is empty if the state
	// cannot be rebuilt.
	digest      string
	digestIndex uint64
}

// readDataDir reads and verifies everything in dir but the state.
func readDataDir(ctx context.Context, dir, scratch string) (*dataDir, error) {
	found, err := hasData(dir)
	if err != nil {
		return nil, err
	}
	n := &dataDir{scratch: scratch, empty: !found}
	n.NodeReport = NodeReport{
		Dir:                 dir,
		ID:                  filepath.Base(dir),
		Snapshots:           []SnapshotReport{},
		UnfinishedSnapshots: []string{},
	}
	if n.empty {
		return n, nil
	}
	if err := n.readIdentity(); err != nil {
		return nil, err
	}
	if err := n.readStorage(); err != nil {
		return nil, err
	}
	if n.stored == nil || n.stored.Log != nil || n.stored.Gap != nil { // the log is missing, corrupt or has a gap
		return n, nil
	}
	n.log, err = copyLog(ctx, n)
	return n, err
}

func (n *dataDir) close() error {
	if n.log == nil {
		return nil
	}
	return n.log.close()
}

func (n *dataDir) path(names ...string) string {
	return filepath.Join(append([]string{n.Dir}, names...)...)
}

// logPath returns where the log is, or would be.
func (n *dataDir) logPath() string {
	path, _, err := storage.FindLog(n.Dir)
	if err != nil {
		return n.path(storage.LogFile)
	}
	return path
}

func (n *dataDir) addProblem(p Problem) {
	p.Dir = n.Dir
	n.problems = append(n.problems, p)
}

// addProblemOnce adds a problem unless n has it already.
func (n *dataDir) addProblemOnce(p Problem) {
	p.Dir = n.Dir
	if !slices.Contains(n.problems, p) {
		n.problems = append(n.problems, p)
	}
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

// readIdentity sets n.identity, or adds a problem if the file is missing or invalid.
func (n *dataDir) readIdentity() error {
	path := n.path(peer.IdentityFile)
	identity, err := peer.ReadIdentity(n.Dir)
	var ioErr *fs.PathError
	switch {
	case errors.Is(err, fs.ErrNotExist):
		n.addProblem(Problem{
			Kind:     Corrupt,
			Part:     PartIdentity,
			File:     path,
			Location: "directory entry",
			Message:  fmt.Sprintf("identity file %s is missing: replace the member (leasenode member replace)", path),
		})
		return nil
	case errors.As(err, &ioErr):
		return err
	case errors.Is(err, errors.ErrUnsupported):
		n.addProblem(Problem{
			Kind:     Unsupported,
			Part:     PartIdentity,
			File:     path,
			Location: "file contents",
			Message:  err.Error(),
		})
		return nil
	case err != nil:
		n.addProblem(Problem{
			Kind:     Corrupt,
			Part:     PartIdentity,
			File:     path,
			Location: "file contents",
			Message:  err.Error(),
		})
		return nil
	}
	n.identity = identity
	n.ID = identity.ID
	n.Identity = identityOf(identity)
	return nil
}

func identityOf(i *peer.Identity) *IdentityReport {
	result := &IdentityReport{
		Incarnation:    i.Incarnation,
		StartCount:     i.StartCount,
		ClusterID:      i.ClusterID(),
		InitialMembers: []InitialMember{},
		SeenPeers:      []SeenPeer{},
	}
	for _, m := range i.Current().InitialMembers {
		result.InitialMembers = append(result.InitialMembers, InitialMember{
			ID:          m.ID,
			PeerAddr:    m.Addr,
			Incarnation: m.Incarnation,
		})
	}
	for _, id := range slices.Sorted(maps.Keys(i.LastStarts)) {
		result.SeenPeers = append(result.SeenPeers, SeenPeer{ID: id, StartCount: i.LastStarts[id].StartCount})
	}
	return result
}

// readStorage reads the log, the vote and the snapshots.
func (n *dataDir) readStorage() error {
	path := n.logPath()
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return n.reportMissingLog(path)
	}
	report, err := storage.Inspect(n.Dir)
	if err != nil {
		return err
	}
	n.stored = report
	n.Log = &LogReport{
		FirstIndex:    report.First,
		LastIndex:     report.Last,
		VerifiedIndex: report.Verified,
		OK:            report.Log == nil,
	}
	// Even a corrupt log can have a readable vote. If it does not, all numbers in the report are 0.
	voteIsKnown := report.Log == nil || report.Last > 0 || report.Term > 0
	if voteIsKnown {
		n.Vote = &Vote{Term: report.Term, VotedInTerm: report.VoteTerm, VotedFor: report.VoteCandidate}
	}

	errs := []error{report.Log, report.Gap}
	// Joined is set once a node has stored its first entry. If it now has no entries, and has never taken a
	// snapshot (Covered), then its log was lost.
	hasJoined := n.identity != nil && n.identity.Joined
	isEmpty := report.Log == nil && report.Last == 0 && report.Covered == 0
	if hasJoined && isEmpty {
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

// correctPosition sets the index and term of s to those of the last entry that it contains. A node keeps
// applying entries after raft has named a snapshot, so they can be later than the name says. Errors are ignored
// here, because the replay reports them.
func (n *dataDir) correctPosition(s *storage.Snapshot) {
	file, err := os.Open(n.path(snapshotsDir, s.ID, snapshotFile))
	if err != nil {
		return
	}
	defer func() { _ = file.Close() }()
	if index, term, err := fsm.SnapshotPosition(file); err == nil && s.Corruption == nil && index > s.Index {
		s.Index = index
		s.Term = term
	}
}

// readSnapshots adds the snapshots to the report, and a problem for each corrupt one.
func (n *dataDir) readSnapshots() error {
	n.UnfinishedSnapshots = append(n.UnfinishedSnapshots, n.stored.Unfinished...)
	for i := range n.stored.Snapshots {
		s := &n.stored.Snapshots[i]
		n.correctPosition(s)
		n.Snapshots = append(n.Snapshots, SnapshotReport{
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
