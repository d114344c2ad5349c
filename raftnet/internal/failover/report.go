package failover

import (
	"time"

	"github.com/hashicorp/raft"
)

// This file publishes what the detector knows: about this node in a [Report], for the members that ping it, and
// about the other members in a [Peer]. d.links has the measurements and the latest report of each member.

// Report returns this node's response to a ping. It does not block.
func (d *Detector) Report() Report {
	s := d.cfg.Node.Status()
	d.mu.Lock()
	defer d.mu.Unlock()
	r := Report{
		Term:            s.Term,
		IsLeader:        s.State == raft.Leader,
		Electable:       d.electable(s),
		Priority:        d.cfg.Priority,
		NoQuorum:        !d.reachesQuorumLocked(s),
		Attempts:        d.candidacy.attempts,
		Progress:        s.Progress,
		Campaigning:     d.campaigningLocked(s),
		Leaderless:      d.readyToVoteLocked(s), // a busy node does not report that it is leaderless yet
		QuorumRoundTrip: d.typicalQuorumRoundTripLocked(s),
	}
	if r.Leaderless {
		r.LastTerm, r.LastIndex = d.cfg.Node.LastEntry()
	}
	return r
}

// reachesQuorumLocked reports whether this node and the voters that respond to it are a majority.
func (d *Detector) reachesQuorumLocked(s Status) bool {
	voters, reached := 1, 1 // this node
	for _, l := range d.links {
		if voter, _ := suffrage(s.Members, l.id); voter {
			voters++
			if d.responsiveLocked(l) {
				reached++
			}
		}
	}
	return reached > voters/2
}

// campaigningLocked reports whether this node's own election is about to start, or may still succeed.
func (d *Detector) campaigningLocked(s Status) bool {
	if d.candidacy.starting {
		return true
	}
	if s.State != raft.Candidate || s.Leader != "" {
		return false
	}
	// This node is a candidate. It may still win if it is busy, for example with storing its vote, or if the time for
	// its election is not up. That time starts only when the detector notices the new term, and updates d.verdict.
	termJustBegan := s.Term != d.verdict.term
	return s.Busy || termJustBegan || d.electionHasTimeLocked(s)
}

// Peer is the state of another member, as measured by pings.
type Peer struct {
	// Responsive means that the member responds about as fast as it usually does.
	Responsive bool
	// RoundTrip is the typical duration of a recent ping.
	RoundTrip time.Duration
	// Silence is how long the response to a ping is overdue.
	Silence time.Duration
	// Report is the latest response, to a ping sent at PingedAt. Both are zero before the first.
	Report
	PingedAt time.Time
}

// Peers returns the state of the other members, by raft ID. It does not block.
func (d *Detector) Peers() map[string]Peer {
	d.mu.Lock()
	defer d.mu.Unlock()
	peers := make(map[string]Peer, len(d.links))
	for id, l := range d.links {
		peers[id] = Peer{
			Responsive: !l.sentAt.IsZero() && d.responsiveLocked(l),
			RoundTrip:  l.roundTrips.Median(),
			Silence:    l.silence(),
			Report:     l.report,
			PingedAt:   l.sentAt,
		}
	}
	return peers
}
