package failover

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// Report returns this node's response to a ping. It does not block.
func (d *Detector) Report() Report {
	s := d.cfg.Node.Status()
	d.mu.Lock()
	defer d.mu.Unlock()
	r := Report{
		Term: s.Term, IsLeader: s.State == raft.Leader, Electable: d.electable(s), Attempts: d.attempts, Progress: s.Progress,
		Campaigning:     s.State == raft.Candidate && s.Leader == "" && (s.Busy || s.Term != d.verdict.term || d.electingLocked(s)),
		Leaderless:      d.readyToVoteLocked(s),
		QuorumRoundTrip: d.quorumRoundTripLocked(s),
	}
	if r.Leaderless {
		r.LastTerm, r.LastIndex = d.cfg.Node.LastEntry()
	}
	return r
}

// quorumRoundTripLocked returns the round trip to the farthest voter of the nearest quorum.
func (d *Detector) quorumRoundTripLocked(s Status) time.Duration {
	roundTrips := []time.Duration{0}
	for _, l := range d.links {
		switch voter, _ := suffrage(s.Members, l.id); {
		case !voter:
		case d.responsiveLocked(l):
			roundTrips = append(roundTrips, l.roundTrips.Median())
		default:
			roundTrips = append(roundTrips, d.cfg.Timeout)
		}
	}
	slices.Sort(roundTrips)
	return roundTrips[len(roundTrips)/2]
}

// Peer is the state of another member, as measured by pings.
type Peer struct {
	// Responsive means that the member responds within the adaptive threshold.
	Responsive bool
	// RoundTrip is the typical duration of a recent ping.
	RoundTrip time.Duration
	// Silence is how long a ping to the member has been outstanding.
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
		peers[id] = Peer{Responsive: d.responsiveLocked(l), RoundTrip: l.roundTrips.Median(), Silence: l.silence(), Report: l.report, PingedAt: l.sentAt}
	}
	return peers
}
