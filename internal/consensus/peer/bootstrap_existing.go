package peer

import "fmt"

// A node with an empty data directory "bootstraps": it exchanges handshakes with the nodes in --cluster, to create a
// cluster with them. This file handles a handshake from a node that already belongs to a cluster. There are three
// cases:
//
//   - That cluster has just been created, with this node as one of its "initial members". The bootstrap has succeeded.
//   - This node is meant for that cluster, but is new to it or has lost its disk. It must join instead.
//   - The cluster is unrelated, and the handshake is ignored.
//
// An "incarnation" identifies a data directory, so a node whose disk was wiped has the same ID and a new incarnation.

// receiveFromMemberLocked decides between those cases. h.Membership is not nil.
func (b *bootstrapper) receiveFromMemberLocked(h Handshake) {
	members := *h.Membership
	switch {
	case h.Cluster != members.ClusterID():
		b.warnLocked(h.ID, "peer sent the membership of another cluster")
	case b.isFromInitialMember(h) && b.isInitialMemberOf(members): // the bootstrap has succeeded
		// Only h.Bootstrap has the cluster's settings. If it is missing, the next round of handshakes fetches them.
		if h.Bootstrap != nil {
			b.result = bootstrapResult{members: members, settings: h.Bootstrap.Settings}
		}
	case b.isMeantForClusterOf(h):
		// Nothing proves that the cluster was created with this data directory, so this node has to join.
		b.result.err = &ClusterExistsError{ID: b.identity.ID, Members: members}
	default:
		b.warnLocked(h.ID, "ignoring connection from a member of another cluster", "cluster", h.Cluster)
	}
}

// isFromInitialMember reports whether the sender of h is in --cluster, and took part in its cluster's bootstrap.
func (b *bootstrapper) isFromInitialMember(h Handshake) bool {
	initial := InitialMembership(h.Membership.InitialMembers)
	return b.isListed(h.ID) && initial.Has(h.ID, h.Incarnation)
}

// isInitialMemberOf reports whether the cluster was created with this very data directory, and still includes it.
func (b *bootstrapper) isInitialMemberOf(m Membership) bool {
	own, _ := m.Members.Member(b.identity.ID)
	atBootstrap, _ := m.InitialMembers.Member(b.identity.ID)
	return own.Incarnation == atBootstrap.Incarnation && own.Incarnation == b.identity.Incarnation
}

// isMeantForClusterOf reports whether the sender's cluster knows this node's name, or the sender is in --cluster.
func (b *bootstrapper) isMeantForClusterOf(h Handshake) bool {
	_, isMember := h.Membership.Members.Member(b.identity.ID)
	_, wasInitial := h.Membership.InitialMembers.Member(b.identity.ID)
	fromListedNode := b.isListed(h.ID) && h.Bootstrap != nil
	return isMember || wasInitial || fromListedNode
}

// QuorumLossAdvice accompanies the advice to replace a member, which cannot succeed without a quorum.
const QuorumLossAdvice = `see "Recover from quorum loss" in docs/operations/disaster-recovery.md`

// ClusterExistsError means that a bootstrap has found an existing cluster, and no initial member has confirmed that it
// was created with this data directory. The node must call [Join].
type ClusterExistsError struct {
	ID      string
	Members Membership
}

func (e *ClusterExistsError) Error() string {
	if _, known := e.Members.Members.Member(e.ID); !known {
		return fmt.Sprintf("a node in --cluster already belongs to cluster %s, of which %q is not a member: correct --cluster, or add this node (leasenode member add %s)",
			e.Members.ClusterID(), e.ID, e.ID)
	}
	return fmt.Sprintf("cluster %s knows %q with another data directory: use that directory (never an older copy) or, if it is lost or corrupt, replace the member (leasenode member replace %s), which needs a quorum of the others; without one, %s",
		e.Members.ClusterID(), e.ID, e.ID, QuorumLossAdvice)
}

// noteCaller handles a member of some cluster that has dialed this node during its bootstrap. That happens when
// this node has lost its disk, and its old cluster still calls it. From the handshake, the bootstrap learns
// that the cluster exists, even if the caller is not in --cluster.
//
// The caller's cluster must list this node's name at this node's address. One of the two could be a
// coincidence: names such as n1 are common, and addresses are reused.
func (p *Port) noteCaller(h Handshake) {
	b := p.bootstrapInProgress()
	if b == nil || h.Membership == nil {
		return
	}
	own, hasOwnName := h.Membership.Members.Member(b.identity.ID)
	hasOwnAddr := own.Addr == b.addrs[own.ID]
	if hasOwnName && hasOwnAddr {
		b.receive(h)
	} else {
		b.warn(h.ID, "ignoring connection from a member of another cluster", "cluster", h.Cluster)
	}
}
