package failover

import "time"

// A node that knows no leader must not campaign while an election is in progress, or the nodes could keep interrupting
// each other. This file estimates how long an election needs, and tracks whether that time is up. Throughout, s is this
// node's current status.

// electionSteps is the maximum number of sequential writes, or round trips, in an election.
const electionSteps = 5

// election is the timer for the latest election, whichever node has started it.
type election struct {
	began              time.Time // when this node last campaigned or saw a new term
	termsWithoutLeader int       // how many terms have begun since this node last knew a leader
}

func (e *election) termBegan(now time.Time) {
	e.began = now
	e.termsWithoutLeader++
}

func (e *election) restartTimer(now time.Time) { e.began = now }

func (e *election) leaderKnown() { e.termsWithoutLeader = 0 }

// updateElectionLocked notes whether s shows a new term, and whether that term has a leader.
func (d *Detector) updateElectionLocked(s Status, now time.Time) {
	if s.Term != d.verdict.term { // d.verdict still has the term of the previous status
		d.election.termBegan(now)
	}
	if s.Leader != "" {
		d.election.leaderKnown()
	}
}

// extendElectionIfBusyLocked restarts the timer while this node is still storing its term or its vote.
func (d *Detector) extendElectionIfBusyLocked(s Status, now time.Time) {
	if s.Busy && d.electionHasTimeLocked(s) {
		d.election.restartTimer(now)
	}
}

// electionHasTimeLocked reports whether the latest election may still produce a leader.
func (d *Detector) electionHasTimeLocked(s Status) bool {
	return time.Since(d.election.began) < d.electionTimeLocked(s)
}

// electionTimeLocked returns how long an election may take: two ping intervals, plus electionSteps steps. For example,
// with a step of 4 ms, that is 2 × 50 ms + 5 × 4 ms = 120 ms.
//
// The second election in a row without a leader gets twice that time, the third three times, and so on, up to raft's
// own election timeout.
func (d *Detector) electionTimeLocked(s Status) time.Duration {
	oneElection := 2*leaderlessPingInterval + electionSteps*d.electionStepLocked(s)
	return min(d.cfg.Timeout, oneElection*time.Duration(max(1, d.election.termsWithoutLeader)))
}

// electionStepLocked returns how long the fastest quorum of working voters needs for one round trip and one write. It
// uses l.report, each voter's latest response to a ping.
func (d *Detector) electionStepLocked(s Status) time.Duration {
	return d.quorumDelayLocked(s, func(l *link) (delay time.Duration, working bool) {
		// The voter may report a slow write from a problem that is over, so assume that its disk is no slower than this
		// node's. If the disk is still slow, the voter reports that it is not ready to vote, which delays the next
		// campaign anyway.
		write := min(s.WriteLatency, l.report.WriteLatency)
		delay = l.roundTrips.Last() + write
		working = d.responsiveLocked(l) && l.report.Stalled < d.minStall()
		return delay, working
	})
}
