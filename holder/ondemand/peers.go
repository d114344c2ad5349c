package ondemand

import (
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
)

// verdictAge is how long a replica acts on bad news from or about a peer: a complaint, an ignored
// offer, or an offer of a key that the peer does not list.
const verdictAge = 10 * time.Second

// peer is what this replica knows about another.
type peer struct {
	group.Member
	// offered counts the keys that it has neither claimed nor declined.
	offered int

	reachable    bool          // the latest probe has succeeded, or the peer cannot be probed
	failedProbes int           // consecutive
	probeAt      time.Duration // when the next probe is due
	probing      bool          // a probe is in flight

	// The peer gets no keys before ignoredUntil, because it has ignored an offer. A new report resets that.
	ignoredUntil time.Duration
	// The peer gets no keys before unlistedUntil, because it does not list a key that it was offered.
	unlistedUntil time.Duration
	// complainsUntil is the end of the peer's latest complaint that it cannot reach this replica.
	complainsUntil time.Duration
}

// needsProbe reports whether a probe is due. A peer that keys are waiting for is probed at every tick.
func (p *peer) needsProbe(now time.Duration) bool {
	due := now >= p.probeAt || p.offered > 0
	return due && p.Address != "" && !p.probing
}

// peers holds the other replicas by name. It is not safe for concurrent use.
type peers map[string]*peer

// updated returns the peers for a new member list. A member at the own address is a previous process.
func (ps peers) updated(members []group.Member, ownAddress string) peers {
	next := make(peers, len(members))
	for _, m := range members {
		if m.Address != "" && m.Address == ownAddress {
			continue
		}
		p := ps[m.Name]
		if p == nil {
			p = &peer{}
		}
		if p.Epoch != m.Epoch {
			p.Member = m
			p.ignoredUntil = 0
		}
		next[m.Name] = p
	}
	return next
}

// available returns the loads of the peers that can take keys, and of those that take them only on trial.
func (ps peers) available(now time.Duration) (trusted, suspect []load) {
	for _, p := range ps {
		avoided := now < p.ignoredUntil || now < p.unlistedUntil
		if !p.Accepting || !p.reachable || avoided {
			continue
		}
		l := load{name: p.Name, keys: p.Keys + p.offered}
		if p.Suspect {
			suspect = append(suspect, l)
		} else {
			trusted = append(trusted, l)
		}
	}
	return trusted, suspect
}

// allComplain reports whether there are peers, and none can reach this replica.
func (ps peers) allComplain(now time.Duration) bool {
	for _, p := range ps {
		if now >= p.complainsUntil {
			return false
		}
	}
	return len(ps) > 0
}
