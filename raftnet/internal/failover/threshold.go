package failover

import (
	"time"

	"github.com/hashicorp/raft"
)

// This file decides how patient this node is with the leader and the other members.

const (
	// A threshold allows for delayFactor times a measured delay, such as a round trip.
	delayFactor = 4
	// maxDoublings limits how often a threshold doubles while one new leader after another is suspected too.
	maxDoublings = 8
	// A leader may make no progress for at least stallFactor times Config.MinSilence before it is suspected.
	stallFactor = 4
)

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

// responsiveLocked reports whether the member of l responds about as fast as it usually does, so that its
// latest report is current.
//
// The time allowed grows with the member's own round trips, because even a slow member's vote may be needed. In
// contrast, [Detector.thresholdLocked] uses the round trip to a quorum, so that a leader whose own link is slow gets no
// extra time, and is replaced.
func (d *Detector) responsiveLocked(l *link) bool {
	return l.failures < maxFailures && l.silence() < d.cfg.MinSilence+delayFactor*l.roundTrips.Median()
}

// suspicionBackoff keeps a cluster that is slow everywhere from replacing one leader after another.
type suspicionBackoff struct {
	replacedLeaders int    // how many were suspected and replaced since one last worked
	suspectedTerm   uint64 // of a suspected leader that has no successor yet, or 0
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

// updateBackoffLocked records whether the current leader has failed, or has proven itself.
func (d *Detector) updateBackoffLocked(s Status, now time.Time) {
	d.backoff.leaderSeen(s.Term)

	// The leader's progress comes from its latest report, unless this node is the leader.
	leader, reportedAt := s.Progress, now
	if l := d.links[s.Leader]; l != nil {
		leader, reportedAt = l.report.Progress, l.sentAt
	}
	// A leader proves itself in one of two ways: it works for long enough, or it commits its first entry
	// without having been suspected.
	workedFor := reportedAt.Sub(d.verdict.workingSince) - leader.Stalled
	committedInTime := leader.Serving && reportedAt.After(d.verdict.since) && !d.backoff.hasSuspect()

	switch {
	case d.verdict.leaderless() || leader.Stalled >= d.minStall():
		d.verdict.workingSince = now
		d.backoff.leaderSuspected(s.Term)
		if s.State == raft.Leader { // this node is the stalled leader
			d.candidacy.letOthersGoFirst()
		}
	case workedFor >= d.minStall() || committedInTime:
		d.backoff.leaderWorked()
		// Nodes with fewer recent campaigns ("attempts") campaign first. Reset the count only when the leader has
		// worked for a whole Timeout. Otherwise two faulty nodes that each work briefly could take turns as the leader.
		if workedFor >= d.cfg.Timeout {
			d.candidacy.forgetAttempts()
		}
	}
}
