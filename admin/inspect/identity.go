package inspect

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/consensus/peer"
)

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
					n.Dir, n.identity.ClusterID(), strings.Join(clusters, ", ")),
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
				if cluster == "" || cluster == witness.identity.ClusterID() {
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
	member, listed := witness.identity.Current().Members.Member(n.identity.ID)
	evidence := n.identity.RollbackEvidence(witness.identity.LastStarts[n.identity.ServerID()])
	switch {
	case listed && member.Incarnation != n.identity.Incarnation && n.identity.ClusterID() == "":
		p.Message = fmt.Sprintf("%s is a new directory, but member %s joined with a different one: "+
			"reattach the original or, if it is lost, start the node and replace the member (leasenode member replace %s)",
			n.Dir, n.ID, n.ID)
	case listed && member.Incarnation != n.identity.Incarnation:
		p.Message = fmt.Sprintf("%s is not the current directory of member %s: "+
			"reattach that directory or, if it is lost, replace the member (leasenode member replace %s)",
			n.Dir, n.ID, n.ID)
	case evidence != "":
		p.Message = fmt.Sprintf("%s is an older copy, according to %s: %s; "+
			"reattach the newest, or see docs/operations/disaster-recovery.md",
			n.Dir, witness.ID, evidence)
	default:
		return
	}
	n.addProblemOnce(p)
}

// reportMissing adds a problem if the empty directory n belongs to a member.
func (n *dataDir) reportMissing(witness *peer.Identity) {
	if _, listed := witness.Current().Members.Member(n.ID); listed {
		n.addProblemOnce(Problem{
			Kind:     Corrupt,
			Part:     PartIdentity,
			File:     n.path(peer.IdentityFile),
			Location: "directory entry",
			Message: fmt.Sprintf("member %s has no data in %s: "+
				"reattach its directory or, if it is lost, replace the member (leasenode member replace %s)",
				n.ID, n.Dir, n.ID),
		})
	}
}
