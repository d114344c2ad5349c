package inspect

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// ofSeveralClusters reports whether the nodes belong to more than one cluster, which is a
// problem of each.
func ofSeveralClusters(nodes []*dataDir) bool {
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
				Kind: Diverged, Part: PartIdentity,
				Message: fmt.Sprintf("%s is of the cluster %s, and these nodes are of several: %s", n.Dir, n.identity.ClusterID(), strings.Join(clusters, ", ")),
			})
		}
	}
	return true
}

// compareIdentities compares each node with what the others know of it. A directory that
// does not belong to a founded cluster is compared with all others: it may have replaced
// the directory of a member.
func compareIdentities(nodes []*dataDir) {
	for _, witness := range nodes {
		if witness.identity == nil {
			continue
		}
		if rollback := witness.identity.RolledBack; rollback != nil {
			witness.addProblemOnce(Problem{Kind: Diverged, Part: PartIdentity, File: witness.path(peer.IdentityFile), Location: "its content", Message: rollback.Error()})
		}
		for _, n := range nodes {
			switch {
			case n.identity != nil && n != witness && (n.identity.ClusterID() == "" || n.identity.ClusterID() == witness.identity.ClusterID()):
				n.compareIdentity(witness)
			case n.empty:
				n.reportMissing(witness.identity)
			}
		}
	}
}

// compareIdentity adds a problem if n is not the node that witness knows by its name.
func (n *dataDir) compareIdentity(witness *dataDir) {
	p := Problem{Kind: Diverged, Part: PartIdentity, File: n.path(peer.IdentityFile), Location: "its content"}
	member, listed := witness.identity.Current().Members.Member(n.identity.ID)
	evidence := n.identity.RollbackEvidence(witness.identity.LastStarts[n.identity.ServerID()])
	switch {
	case listed && member.Incarnation != n.identity.Incarnation && n.identity.ClusterID() == "":
		p.Message = fmt.Sprintf("%s is a new directory, but the cluster of the others has another directory of %s: restore that one or, if it is lost, start the new one and replace the member (leasenode member replace %s)", n.Dir, n.ID, n.ID)
	case listed && member.Incarnation != n.identity.Incarnation:
		p.Message = fmt.Sprintf("%s is not the directory of %s that its cluster has as a member: restore that one or, if it is lost, replace the member (leasenode member replace %s)", n.Dir, n.ID, n.ID)
	case evidence != "":
		p.Message = fmt.Sprintf("%s is an older copy, according to %s: %s; restore the newest, or see docs/operations/rollback.md", n.Dir, witness.ID, evidence)
	default:
		return
	}
	n.addProblemOnce(p)
}

// reportMissing adds a problem if n, of which there is no data, is a member.
func (n *dataDir) reportMissing(witness *peer.Identity) {
	if _, listed := witness.Current().Members.Member(n.ID); listed {
		n.addProblemOnce(Problem{
			Kind: Corrupt, Part: PartIdentity, File: n.path(peer.IdentityFile), Location: "its directory",
			Message: fmt.Sprintf("nothing of node %s is in %s, but it is a member of the cluster: restore its directory or, if it is lost, replace the member (leasenode member replace %s)", n.ID, n.Dir, n.ID),
		})
	}
}
