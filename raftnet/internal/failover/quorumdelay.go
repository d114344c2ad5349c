package failover

import (
	"slices"
	"time"
)

// This file estimates how long this node takes to reach a quorum, from the pings over its [link] to each voter.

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

// latestQuorumRoundTripLocked returns how long the fastest quorum took to answer its latest pings.
func (d *Detector) latestQuorumRoundTripLocked(s Status) time.Duration {
	return d.quorumDelayLocked(s, func(l *link) (delay time.Duration, counts bool) {
		return l.roundTrips.Last(), l.failures == 0
	})
}

// typicalQuorumRoundTripLocked returns how long the fastest quorum usually takes to answer a ping.
func (d *Detector) typicalQuorumRoundTripLocked(s Status) time.Duration {
	return d.quorumDelayLocked(s, func(l *link) (delay time.Duration, counts bool) {
		// An overdue ping shows that the link has become slower than its past round trips say.
		return max(l.roundTrips.Median(), l.silence()), true
	})
}

// QuorumLatency returns the time in which the fastest quorum receives and stores an entry from this node. It depends
// neither on this node's disk nor on a slow minority. It does not block.
func (d *Detector) QuorumLatency() time.Duration {
	s := d.cfg.Node.Status()
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.quorumDelayLocked(s, func(l *link) (delay time.Duration, counts bool) {
		return l.roundTrips.Median() + l.report.WriteLatency, d.responsiveLocked(l)
	})
}
