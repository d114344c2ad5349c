package peer

import (
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

// A member can restart at another address. Each node stores a [LastStart] for every member, such as "n2 has started
// for the 5th time, at 10.0.0.2:7101", and passes those on in its handshakes. Two members that have both moved can
// therefore find each other through a third, even without a leader. Once there is a leader, it writes the new
// addresses to raft's configuration.
//
// In this file, id is a raft ID, and p.peers has the latest handshake of each member.

// addressMark separates the peer address from the node's name in a raft address.
const addressMark = "/"

// RaftAddress returns the raft address of a member that has moved to addr, such as "10.0.0.2:7101/n1".
//
// The name makes the address unique, which raft requires. Suppose that n1 and n2 swap their addresses. The leader
// updates n1 first, while the configuration still has n2 at the same address.
func RaftAddress(id raft.ServerID, addr string) raft.ServerAddress {
	return raft.ServerAddress(addr + addressMark + NodeName(string(id)))
}

// RecordedAddr returns the peer address of a server in raft's configuration.
func RecordedAddr(s raft.Server) string {
	addr, _, _ := strings.Cut(string(s.Address), addressMark)
	return addr
}

// AdvertisedAddr returns the peer address from the latest handshake of member id. It returns "" if there was
// none, or if the member is known to have restarted since, and so may have moved.
func (p *Port) AdvertisedAddr(id string) string {
	if id == p.cfg.Identity.ServerID() {
		return p.cfg.PeerAddr
	}
	latest := p.latestStart(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.peers[id].StartCount < latest.StartCount {
		return ""
	}
	return p.peers[id].PeerAddr
}

// latestStart returns the latest start of member id that this node or one of its peers has seen.
func (p *Port) latestStart(id string) LastStart {
	latest := p.cfg.Identity.lastStart(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, h := range p.peers {
		if seen := h.LastStarts[id]; seen.StartCount > latest.StartCount {
			latest = seen
		}
	}
	return latest
}

// otherAddrs returns the addresses at which to look for member id if it does not respond at the usual one. They
// come from its latest start, from the membership, and from the seeds, which the operator has configured.
func (p *Port) otherAddrs(id string) []string {
	members := p.membership()
	recorded, _ := members.byServerID(id)
	addrs := []string{p.latestStart(id).PeerAddr, recorded.Addr}
	for _, seed := range p.cfg.Seeds {
		// Also try the seeds that are not known as members: they may have been added while this node was down.
		if _, member := members.Members.Member(seed.ID); seed.ID == NodeName(id) || !member {
			addrs = append(addrs, seed.Addr)
		}
	}

	// Omit this node's own address, and the usual address of the member, which has already failed. [PortConfig.AddrOf]
	// can override any address, so compare the address that would really be dialed.
	dialed, _ := p.addrOf(id)
	return slices.DeleteFunc(addrs, func(addr string) bool {
		return addr == "" || addr == p.cfg.PeerAddr || p.overridden(NodeName(id), addr) == dialed
	})
}
