package ondemand

import (
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
)

// This file holds what a replica knows about its peers, in order to choose those to which it can offer keys. It has
// three sources: the report that each peer publishes, with its key count; the peer's reactions to earlier offers;
// and "probes", which test whether the peer can be reached over the network.
//
// Times are readings of the replica's monotonic clock.

// badNewsLifetime is how long a replica remembers a problem with a peer: it has ignored an offer, or was
// offered a key that it does not run.
const badNewsLifetime = 10 * time.Second

// peer is what this replica knows about another.
type peer struct {
	group.Member
	// offered counts the keys that this replica has offered to the peer, without a response so far. The peer's
	// report does not include them yet.
	offered int

	reachable    bool          // the latest probe has succeeded, or the peer cannot be probed
	failedProbes int           // consecutive
	probeAt      time.Duration // when the next probe is due
	probing      bool          // a probe is in flight

	// The peer gets no keys before ignoredUntil, because it has ignored an offer. A new report resets that.
	ignoredUntil time.Duration
	// The peer gets no keys before unlistedUntil, because it runs only its [Config.Keys], and was offered another key.
	unlistedUntil time.Duration
	// unlisted has those of this replica's [Config.Keys] that the peer is known not to list. Its priority does not apply to them.
	unlisted map[string]bool
	// sameAddress marks a previous process whose membership has not expired yet, or a misconfiguration.
	sameAddress bool
}

// needsProbe reports whether a probe is due. A peer with unanswered offers is probed continually, so that those keys
// do not wait for a peer that has died.
func (p *peer) needsProbe(now time.Duration) bool {
	due := now >= p.probeAt || p.offered > 0
	return due && p.Address != "" && !p.probing
}

// isUsable reports whether keys would be within reach on p, as far as a replica in that mode can tell.
func (p *peer) isUsable(mode Mode) bool {
	return mode == ModeEvacuating || (p.reachable && !p.sameAddress)
}

// peers holds the other replicas by name. It is not safe for concurrent use.
type peers map[string]*peer

// updated returns the peers for a new member list, and keeps what is known about each.
func (ps peers) updated(members []group.Member, ownAddress string) peers {
	next := make(peers, len(members))
	for _, m := range members {
		p := ps[m.Name]
		if p == nil {
			p = &peer{sameAddress: m.Address != "" && m.Address == ownAddress, unlisted: map[string]bool{}}
		}
		if p.Epoch != m.Epoch { // the peer has published a new report
			p.Member = m
			p.ignoredUntil = 0
		}
		next[m.Name] = p
	}
	return next
}

// available returns the key counts of the peers that can take keys. A peer is suspect if it reports that its latest
// keys have failed to start, and trusted otherwise.
func (ps peers) available(now time.Duration, mode Mode) (trusted, suspect []load) {
	for _, p := range ps {
		avoided := now < p.ignoredUntil || now < p.unlistedUntil
		if !p.Accepting || !p.isUsable(mode) || avoided {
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
