package inspect

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// dataDir is the data directory of a node, with what was found in it.
type dataDir struct {
	report   NodeReport // the findings, as they are printed
	problems []Problem
	// scratch is a temporary directory, created on demand.
	scratch string
	// empty is true if the directory is missing or has no node data.
	empty bool
	// identity is nil if the identity file is missing or corrupt.
	identity *peer.Identity
	// stored is what package storage has found in the log and the snapshots, or nil if there is no log.
	stored *storage.Report
	// log gives access to the entries. It is nil if the log is missing, is corrupt, or does not continue the snapshots.
	log *logCopy
	// digest is the state digest to compare, computed at digestIndex. It is empty if the state
	// cannot be rebuilt.
	digest      string
	digestIndex uint64
}

// readDataDir reads and verifies the identity, the log and the snapshots in dir. [dataDir.buildState] replays them
// later. Corruption is added to the result's problems, and is not returned as an error.
func readDataDir(ctx context.Context, dir, scratch string) (*dataDir, error) {
	found, err := hasData(dir)
	if err != nil {
		return nil, err
	}
	n := &dataDir{scratch: scratch, empty: !found}
	n.report = NodeReport{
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
	if n.stored == nil || n.stored.LogErr != nil || n.stored.GapErr != nil {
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
	return filepath.Join(append([]string{n.report.Dir}, names...)...)
}

// logPath returns where the log is, or would be.
func (n *dataDir) logPath() string { return n.path(storage.LogFile) }

func (n *dataDir) addProblem(p Problem) {
	p.Dir = n.report.Dir
	n.problems = append(n.problems, p)
}

// addProblemOnce adds a problem unless n has it already.
func (n *dataDir) addProblemOnce(p Problem) {
	p.Dir = n.report.Dir
	if !slices.Contains(n.problems, p) {
		n.problems = append(n.problems, p)
	}
}

// readIdentity sets n.identity, or adds a problem if the file is missing or invalid.
func (n *dataDir) readIdentity() error {
	path := n.path(peer.IdentityFile)
	identity, err := peer.ReadIdentity(n.report.Dir)
	var ioErr *fs.PathError
	switch {
	case errors.Is(err, fs.ErrNotExist):
		n.addProblem(Problem{
			Kind:     Corrupt,
			Part:     PartIdentity,
			File:     path,
			Location: "directory entry",
			Message:  fmt.Sprintf("identity file %s is missing: %s", path, storage.RecoveryAdvice),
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
	n.report.ID = identity.ID
	n.report.Identity = identityOf(identity)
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
