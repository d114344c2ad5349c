package failover

import (
	"slices"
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
		Term:        s.Term,
		IsLeader:    s.State == raft.Leader,
		Electable:   d.electable(s),
		Attempts:    d.candidacy.attempts,
		Progress:    s.Progress,
		Campaigning: d.campaigningLocked(s),
		Leaderless:  d.readyToVoteLocked(s),
		QuorumRoundTrip: d.quorumDelayLocked(s, func(l *link) (time.Duration, bool) {
			// An overdue ping shows that the link has become slower than its past round trips say.
			return max(l.roundTrips.Median(), l.silence()), true
		}),
	}
	if r.Leaderless {
		r.LastTerm, r.LastIndex = d.cfg.Node.LastEntry()
	}
	return r
}

// campaigningLocked reports whether this node's own election is about to start, or may still succeed.
func (d *Detector) campaigningLocked(s Status) bool {
	if d.candidacy.starting {
		return true
	}
	if s.State != raft.Candidate || s.Leader != "" {
		return false
	}
	// A candidate may still win if it is busy, for example storing its vote, if its election has only just begun, or if
	// the time for that election is not up (electingLocked).
	termJustBegan := s.Term != d.verdict.term // the detector has not seen this term yet
	return s.Busy || termJustBegan || d.electingLocked(s)
}

// quorumRoundTripLocked returns how long the fastest quorum took to answer its latest pings. A slow minority does not
// affect it.
func (d *Detector) quorumRoundTripLocked(s Status) time.Duration {
	return d.quorumDelayLocked(s, func(l *link) (time.Duration, bool) { return l.roundTrips.Last(), l.failures == 0 })
}

// QuorumLatency returns the time in which the fastest quorum receives and stores an entry from this node. It depends
// neither on this node's disk nor on a slow minority. It does not block.
func (d *Detector) QuorumLatency() time.Duration {
	s := d.cfg.Node.Status()
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.quorumDelayLocked(s, func(l *link) (time.Duration, bool) {
		return l.roundTrips.Median() + l.report.WriteLatency, d.responsiveLocked(l)
	})
}

// quorumDelayLocked returns the delay of the slowest voter in the fastest quorum. delayOf returns the delay
// of one voter, or false to leave that voter out. If too few remain for a quorum, the result is the longest
// of their delays.
//
// For example, of five voters with delays of 0 (this node), 2, 3, 40 and 900 ms, the first three are a quorum,
// and the result is 3 ms.
func (d *Detector) quorumDelayLocked(s Status, delayOf func(*link) (time.Duration, bool)) time.Duration {
	// This node counts as a voter without a delay.
	voters := 1
	delays := []time.Duration{0}
	for _, l := range d.links {
		if voter, _ := suffrage(s.Members, l.id); voter {
			voters++
			if delay, ok := delayOf(l); ok {
				delays = append(delays, delay)
			}
		}
	}
	slices.Sort(delays)
	lastOfQuorum := voters / 2 // an index from 0
	return delays[min(lastOfQuorum, len(delays)-1)]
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
