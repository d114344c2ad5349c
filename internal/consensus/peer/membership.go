package peer

import (
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

// Membership holds the members of a cluster, from a committed entry of its log.
type Membership struct {
	// InitialMembers are the members at the bootstrap. The cluster's ID is their hash, so they never
	// change.
	InitialMembers Table `json:"initial_members"`
	// EpochFloor and AwaitRestore are the options of "leasenode init", and never change. All epochs start above
	// EpochFloor, and AwaitRestore makes the new cluster reject acquires until a backup is restored.
	EpochFloor   uint64 `json:"epoch_floor,omitempty"`
	AwaitRestore bool   `json:"await_restore,omitempty"`
	// Index is the index of the log entry that has set Members.
	Index   uint64 `json:"index"`
	Members Table  `json:"members"`
}

// bootstrapIndex is the index of the log entry that contains the initial members.
const bootstrapIndex = 1

// InitialMembership returns the first membership of a cluster with these initial members.
func InitialMembership(initial Table) Membership {
	return Membership{InitialMembers: initial, Index: bootstrapIndex, Members: initial}
}

// Exists reports whether there is a cluster.
func (m Membership) Exists() bool { return len(m.InitialMembers) > 0 }

// precedes reports whether next, which may be nil, is a newer membership of the same cluster.
func (m Membership) precedes(next *Membership) bool {
	return next != nil && next.Index > m.Index && next.ClusterID() == m.ClusterID()
}

// ClusterID returns the ID of the cluster, or "" if there is none.
func (m Membership) ClusterID() string {
	if !m.Exists() {
		return ""
	}
	return m.InitialMembers.ClusterID()
}

// ServerID returns the raft ID for a node name and incarnation, which identifies the node's data directory. An initial
// member's ID is its name. Other IDs include the incarnation, so raft treats a node with a replaced disk as a new
// server, without the old one's votes and progress.
func (m Membership) ServerID(name, incarnation string) string {
	if initial, ok := m.InitialMembers.Member(name); ok && initial.Incarnation == incarnation {
		return name
	}
	return name + incarnationMark + incarnation
}

// incarnationMark separates the name and the incarnation in a raft ID. Names cannot contain it.
const incarnationMark = "@"

// NodeName returns the name of the node with that raft ID.
func NodeName(id string) string {
	name, _, _ := strings.Cut(id, incarnationMark)
	return name
}

// Has reports whether the node with that name and incarnation is a member.
func (m Membership) Has(name, incarnation string) bool {
	member, ok := m.Members.Member(name)
	return ok && member.Incarnation == incarnation
}

// byServerID returns the member with that raft ID.
func (m Membership) byServerID(id string) (Member, bool) {
	member, ok := m.Members.Member(NodeName(id))
	return member, ok && m.ServerID(member.ID, member.Incarnation) == id
}

// Next returns the membership with the configuration of the log entry at index.
func (m Membership) Next(index uint64, configuration raft.Configuration) Membership {
	next := Membership{
		InitialMembers: m.InitialMembers,
		EpochFloor:     m.EpochFloor,
		AwaitRestore:   m.AwaitRestore,
		Index:          index,
	}
	for _, server := range configuration.Servers {
		name, incarnation, joined := strings.Cut(string(server.ID), incarnationMark)
		if !joined { // an initial member, whose raft ID is only its name
			initial, _ := m.InitialMembers.Member(name)
			incarnation = initial.Incarnation
		}
		next.Members = append(next.Members, Member{
			ID:          name,
			Addr:        RecordedAddr(server),
			Incarnation: incarnation,
			Learner:     server.Suffrage != raft.Voter,
		})
	}
	sortTable(next.Members)
	return next
}

// Names returns the names of the members, in order.
func (t Table) Names() []string {
	var names []string
	for _, m := range t {
		names = append(names, m.ID)
	}
	slices.Sort(names)
	return names
}
