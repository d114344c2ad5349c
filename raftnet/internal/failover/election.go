package failover

import "time"

// electionSteps is the maximum number of sequential writes, or round trips, in an election.
const electionSteps = 5

// election times the latest election, so that this node does not disturb one that may still succeed.
type election struct {
	began              time.Time // when this node last campaigned or saw a new term
	termsWithoutLeader int       // consecutive
}

func (e *election) termBegan(now time.Time) {
	e.began = now
	e.termsWithoutLeader++
}

func (e *election) restartTimer(now time.Time) { e.began = now }

func (e *election) leaderKnown() { e.termsWithoutLeader = 0 }

// updateElectionLocked notes whether s shows a new term, and whether that term has a leader.
func (d *Detector) updateElectionLocked(s Status, now time.Time) {
	if s.Term != d.verdict.term {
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

// electionTimeLocked returns how long an election by the fastest quorum may take: two ping intervals plus
// electionSteps steps. For example, if a round trip and a write take 4 ms together, that is 2 × 50 ms + 5 × 4 ms =
// 120 ms. The second election in a row without a leader gets twice that time, the third three times, and so on.
func (d *Detector) electionTimeLocked(s Status) time.Duration {
	slowest := d.quorumDelayLocked(s, func(l *link) (time.Duration, bool) {
		// The voter's write latency may date from a slow spell that is over, so assume that its disk is no
		// slower than this node's. If it is still slow, the voter reports that it is not ready, which delays the
		// next campaign anyway.
		delay := l.roundTrips.Last() + min(s.WriteLatency, l.report.WriteLatency)
		working := d.responsiveLocked(l) && l.report.Stalled < d.minStall()
		return delay, working
	})
	oneElection := 2*leaderlessPingInterval + electionSteps*slowest
	return min(d.cfg.Timeout, oneElection*time.Duration(max(1, d.election.termsWithoutLeader)))
}
