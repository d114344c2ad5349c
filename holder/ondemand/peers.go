package ondemand

import (
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
)

const (
	// probeTimeout allows for a slow connection and TLS handshake. With probeInterval, it is below verdictAge.
	probeInterval, probeTimeout = time.Second, 7 * time.Second
	// After complaintProbes failed probes in a row, a peer is notified of each, which counts for verdictAge.
	// One that ignores an offer is also avoided for that long, unless it publishes.
	complaintProbes = 3
	verdictAge      = 10 * time.Second
)

// peer is what this replica knows about another.
type peer struct {
	group.Member
	// offered counts the keys that it has neither claimed nor declined.
	offered int

	reachable    bool
	failedProbes int // consecutive
	probeAt      time.Duration
	probing      bool

	ignoredUntil   time.Duration
	unlistedUntil  time.Duration // it does not list a key that it was offered
	complainsUntil time.Duration // that it cannot reach this replica
}

// needsProbe reports whether a probe is due. A peer that keys are waiting for is probed at every tick.
func (p *peer) needsProbe(now time.Duration) bool {
	return p.Address != "" && !p.probing && (now >= p.probeAt || p.offered > 0)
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
		switch l := (load{p.Name, p.Keys + p.offered}); {
		case !p.Accepting, !p.reachable, now < max(p.ignoredUntil, p.unlistedUntil):
		case p.Suspect:
			suspect = append(suspect, l)
		default:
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
