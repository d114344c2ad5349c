package inspect

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// This file compares the identity files of several nodes, to find a data directory that was swapped, wiped, or
// restored from an older copy. A node with such a directory has forgotten its votes and entries, which is
// unsafe.
//
// The directory itself looks intact, so only another node, a "witness", can tell. A node's identity file records two
// things about each other member:
//
//   - Its incarnation, a unique ID that a directory gets when it is created. Another ID reveals another directory.
//   - Its latest start, and how far its log had got. A directory that does not remember these is an older copy.

// reportMixedClusters reports whether the nodes belong to different clusters, and if so adds a
// problem to each.
func reportMixedClusters(nodes []*dataDir) bool {
	var clusters []string
	for _, n := range nodes {
		if n.identity != nil && n.identity.ClusterID() != "" && !slices.Contains(clusters, n.identity.ClusterID()) {
			clusters = append(clusters, n.identity.ClusterID())
		}
	}
	if len(clusters) < 2 {
		return false
	}
	for _, n := range nodes {
		if n.identity != nil && n.identity.ClusterID() != "" {
			n.addProblem(Problem{
				Kind: Diverged,
				Part: PartIdentity,
				Message: fmt.Sprintf("%s belongs to cluster %s, but the directories are from different clusters: %s",
					n.report.Dir, n.identity.ClusterID(), strings.Join(clusters, ", ")),
			})
		}
	}
	return true
}

// compareIdentities checks each node against what its peers recorded about it. A directory without
// a cluster ID is checked against all others, because it may have replaced a member's directory.
func compareIdentities(nodes []*dataDir) {
	for _, witness := range nodes {
		if witness.identity == nil {
			continue
		}
		for _, n := range nodes {
			switch {
			case n.identity != nil && n != witness:
				cluster := n.identity.ClusterID()
				mayBeMember := cluster == "" || cluster == witness.identity.ClusterID()
				if mayBeMember {
					n.compareIdentity(witness)
				}
			case n.empty:
				n.reportMissing(witness.identity)
			}
		}
	}
}

// compareIdentity adds a problem if n is not the directory that another node, the witness, has
// recorded under n's name, or is an older copy of it.
func (n *dataDir) compareIdentity(witness *dataDir) {
	p := Problem{Kind: Diverged, Part: PartIdentity, File: n.path(peer.IdentityFile), Location: "file contents"}
	member, isMember := witness.identity.Current().Members.Member(n.identity.ID)
	seenByWitness := witness.identity.LastStarts[n.identity.ServerID()]
	rollbackEvidence := n.identity.RollbackEvidence(seenByWitness) // empty unless n is an older copy
	isOtherDirectory := isMember && member.Incarnation != n.identity.Incarnation
	switch {
	case isOtherDirectory && n.identity.ClusterID() == "":
		p.Message = fmt.Sprintf("%s is a new directory, but member %s joined with a different one: "+
			"reattach the original or, if it is lost, start the node and replace the member (leasenode member replace %s)",
			n.report.Dir, n.report.ID, n.report.ID)
	case isOtherDirectory:
		p.Message = fmt.Sprintf("%s is not the current directory of member %s: "+
			"reattach that directory or, if it is lost, replace the member (leasenode member replace %s)",
			n.report.Dir, n.report.ID, n.report.ID)
	case rollbackEvidence != "":
		p.Message = fmt.Sprintf("%s is an older copy, according to %s: %s; "+
			"reattach the newest, or see docs/operations/disaster-recovery.md",
			n.report.Dir, witness.report.ID, rollbackEvidence)
	default:
		return
	}
	n.addProblemOnce(p)
}

// reportShortLog adds a problem if an intact log is older than the identity file. [WriteBackup] can still use it.
func (n *dataDir) reportShortLog() {
	if n.identity == nil || n.log == nil {
		return
	}
	end := n.report.Log.LastIndex
	for _, snapshot := range n.report.Snapshots {
		end = max(end, snapshot.Index)
	}
	if evidence := n.identity.ShortLogEvidence(end); evidence != "" {
		n.addProblem(Problem{
			Kind:     Diverged,
			Part:     PartLog,
			File:     filepath.Join(n.report.Dir, storage.LogFile),
			Location: "last entry",
			Message:  fmt.Sprintf("%s was rolled back in part: its %s", n.report.Dir, evidence),
		})
	}
}

// reportWitnesses adds a problem for each report of a rollback that the node has recorded. That does not keep
// [WriteBackup] from using the directory, which may be the best one left.
func (n *dataDir) reportWitnesses() {
	if n.identity == nil {
		return
	}
	for _, id := range n.identity.Witnesses() {
		n.addProblem(Problem{
			Kind:     Diverged,
			Part:     PartIdentity,
			File:     n.identity.WitnessFile(id),
			Location: "directory entry",
			Message: fmt.Sprintf("%s was reported as rolled back by member %s, and does not vote until that member "+
				"accepts it: see docs/operations/disaster-recovery.md", n.report.Dir, peer.NodeName(id)),
		})
	}
}

// reportMissing adds a problem if the empty directory n belongs to a member.
func (n *dataDir) reportMissing(witness *peer.Identity) {
	if _, listed := witness.Current().Members.Member(n.report.ID); listed {
		n.addProblemOnce(Problem{
			Kind:     Corrupt,
			Part:     PartIdentity,
			File:     n.path(peer.IdentityFile),
			Location: "directory entry",
			Message: fmt.Sprintf("member %s has no data in %s: "+
				"reattach its directory or, if it is lost, replace the member (leasenode member replace %s)",
				n.report.ID, n.report.Dir, n.report.ID),
		})
	}
}
