package failover

import (
	"time"

	"github.com/hashicorp/raft"
)

// This file decides how long this node waits before it suspects that the leader has failed. A leader is "silent" while
// it does not respond to pings, and "stalled" while it responds but makes no progress. A fixed threshold for either
// would make a cluster that is slow everywhere replace one leader after another. So the threshold grows with the
// measured round trips, and doubles while elections do not help.

const (
	// A threshold allows for delayFactor times a measured delay, such as a round trip.
	delayFactor = 4
	// maxDoublings limits how often a threshold doubles while one new leader after another is suspected too.
	maxDoublings = 8
	// A leader may make no progress for at least stallFactor times Config.MinSilence before it is suspected.
	stallFactor = 4
)

// MaxCPUDelay is the greatest CPU delay that a node reports, and so limits the time that a leader can earn by being
// late.
//
// With the default settings, a healthy quorum must replace its leader before a proxy with the default TTL is fenced. So
// the highest threshold, the pings that notice it, the election and the client's next attempt together must be shorter
// than the outage that such a proxy survives. TestFailoverFitsTheDeadlineOfAProxy checks that.
const MaxCPUDelay = 250 * time.Millisecond

// AllowForCPU extends the tolerated silence of a node whose work waits up to cpuDelay for a CPU.
func AllowForCPU(silence, cpuDelay time.Duration) time.Duration {
	return silence + delayFactor*cpuDelay
}

// leaderSilenceLocked returns the lowest threshold for the silence of the current leader. A leader that has reported a
// lack of CPU gets more time, because its successor would get the same load.
func (d *Detector) leaderSilenceLocked(s Status) time.Duration {
	if l := d.links[s.Leader]; l != nil {
		return AllowForCPU(d.cfg.MinSilence, l.report.CPUDelay)
	}
	return d.cfg.MinSilence
}

// leaderStallLocked returns the lowest threshold for a stall of the current leader. A lack of CPU excuses a stall for
// as long as it excuses silence.
func (d *Detector) leaderStallLocked(s Status) time.Duration {
	return max(d.minStall(), d.leaderSilenceLocked(s))
}

// thresholdLocked returns how long the leader may be silent or stalled. That is base, doubled for each election whose
// winner had to be replaced too, plus an allowance for slow links.
//
// For example, base is 300 ms, a round trip to a quorum takes 10 ms, and three leaders in a row were replaced.
// The first two elections did not help, so the result is 300 ms × 2 × 2 + 4 × 10 ms.
func (d *Detector) thresholdLocked(s Status, base time.Duration) time.Duration {
	return d.backoff.extend(base) + delayFactor*d.latestQuorumRoundTripLocked(s)
}

// minStall returns the lowest threshold for a stall.
func (d *Detector) minStall() time.Duration { return stallFactor * d.cfg.MinSilence }

// responsiveLocked reports whether the member behind the link l responds to pings about as fast as it usually does.
//
// The time allowed grows with the round trips to that particular member, because even a slow member's vote may be
// needed. [Detector.thresholdLocked] uses the round trip to a quorum instead, so a leader gets no extra time if only
// its own link is slow.
func (d *Detector) responsiveLocked(l *link) bool {
	return l.failures < maxFailures && l.silence() < d.cfg.MinSilence+delayFactor*l.roundTrips.Median()
}

// suspicionBackoff counts the leaders in a row that had to be replaced. For example:
//
//	leaderSuspected(5)  The leader of term 5 seems to have failed.
//	leaderSeen(6)       It was replaced. The thresholds stay the same, because this election may have helped.
//	leaderSuspected(6)  The new leader seems to have failed too.
//	leaderSeen(7)       It was replaced too. The thresholds double.
//	leaderWorked()      The leader of term 7 works. The thresholds return to normal.
type suspicionBackoff struct {
	replacedLeaders int    // the leaders that were suspected and replaced since a leader last worked
	suspectedTerm   uint64 // the term of a suspected leader that has no successor yet, or 0
}

func (b *suspicionBackoff) hasSuspect() bool { return b.suspectedTerm != 0 }

func (b *suspicionBackoff) leaderSuspected(term uint64) { b.suspectedTerm = term }

func (b *suspicionBackoff) leaderWorked() { *b = suspicionBackoff{} }

// leaderSeen notes that term has a leader, which may be the successor of the suspect.
func (b *suspicionBackoff) leaderSeen(term uint64) {
	if b.hasSuspect() && term > b.suspectedTerm {
		b.replacedLeaders++
		b.suspectedTerm = 0
	}
}

// extend doubles base for each election that did not help.
func (b *suspicionBackoff) extend(base time.Duration) time.Duration {
	unhelpfulElections := max(0, b.replacedLeaders-1) // the latest one may still help
	return base << min(unhelpfulElections, maxDoublings)
}

// updateBackoffLocked tells d.backoff whether the current leader has failed, or has shown that it works. d.verdict is
// this node's opinion of that leader.
func (d *Detector) updateBackoffLocked(s Status, now time.Time) {
	d.backoff.leaderSeen(s.Term)
	progress, reportedAt := d.leaderProgressLocked(s, now)

	failing := d.verdict.leaderless() || progress.Stalled >= d.minStall()
	if failing {
		d.verdict.workingSince = now
		d.backoff.leaderSuspected(s.Term)
		if s.State == raft.Leader { // this node is the stalled leader
			d.candidacy.letOthersGoFirst()
		}
		return
	}

	workedFor := reportedAt.Sub(d.verdict.workingSince) - progress.Stalled
	hasProvenItself := workedFor >= d.minStall() || d.committedUnsuspectedLocked(progress, reportedAt)
	if !hasProvenItself {
		return
	}
	d.backoff.leaderWorked()

	// The node that has made the fewest attempts to be elected goes first in the next election. If that count were
	// reset as soon as a leader works, two faulty nodes that each work briefly could take turns as the leader. So the
	// leader must work for a whole election timeout.
	if workedFor >= d.cfg.Timeout {
		d.candidacy.forgetAttempts()
	}
}

// leaderProgressLocked returns the leader's latest report, and its time. If this node is the leader, that is its own
// progress now.
func (d *Detector) leaderProgressLocked(s Status, now time.Time) (progress Progress, reportedAt time.Time) {
	if l := d.links[s.Leader]; l != nil {
		return l.report.Progress, l.sentAt
	}
	return s.Progress, now
}

// committedUnsuspectedLocked reports whether the leader has committed an entry in its term without having been
// suspected.
func (d *Detector) committedUnsuspectedLocked(progress Progress, reportedAt time.Time) bool {
	reportIsCurrent := reportedAt.After(d.verdict.since) // not from before this node learned of the leader
	return progress.Serving && reportIsCurrent && !d.backoff.hasSuspect()
}
