package failover

import (
	"time"

	"github.com/hashicorp/raft"
)

// This file decides whether this node has a working leader, or is "leaderless" and wants an election. It does so sooner
// than raft, by pinging the leader. [Detector.step] updates the decision, the "verdict", several times per second. For
// example:
//
//  1. The leader responds to pings. The verdict has noSuspicion.
//  2. The leader stops responding. The verdict becomes leaderSilent, although raft still names that leader.
//  3. An election begins a new term. A new verdict starts, with noSuspicion.
//
// Throughout, s is this node's own status, and a [link] has the results of the pings to one member.

// suspicion is why this node considers itself leaderless. It is noSuspicion while nothing shows that the leader has
// failed, and while an election may still succeed.
type suspicion string

const (
	noSuspicion       suspicion = ""
	leaderUnknown     suspicion = "no leader is known"
	leaderUnreachable suspicion = "unreachable"
	leaderSilent      suspicion = "not responding to pings"
	leaderSteppedDown suspicion = "stepped down"
	leaderStalled     suspicion = "stalled"
)

// verdict is this node's opinion of the leader of a term: whether it works and, if not, why. The detector
// updates it in every step, and starts a new one when the term or the leader changes.
type verdict struct {
	term   uint64
	leader string    // "" if raft knows none
	since  time.Time // when term or leader last changed

	// selfStalledAt is when this node itself was last stuck, for example in a disk write. The leader may have been
	// waiting for this node, so only the part of the leader's stall after selfStalledAt counts against it.
	selfStalledAt time.Time
	// workingSince is the start of the current period in which the leader has been neither suspected nor stalled.
	workingSince time.Time
	// commitIndex is this node's, and committedAt is when it last advanced under this leader.
	commitIndex uint64
	committedAt time.Time

	reason       suspicion
	leaderlessAt time.Time // when this node became leaderless; meaningful only while it is
}

// leaderless reports whether this node needs a new election: either it suspects its leader, or it knows none and the
// latest election has run out of time.
func (v verdict) leaderless() bool { return v.reason != noSuspicion }

func (v *verdict) setReason(reason suspicion, now time.Time) {
	alreadyLeaderless := v.leaderless()
	if !alreadyLeaderless { // a change from one suspicion to another keeps the original time
		v.leaderlessAt = now
	}
	v.reason = reason
}

// continues reports whether v is an update of earlier, and not a new verdict for another term or leader.
func (v verdict) continues(earlier verdict) bool { return v.since.Equal(earlier.since) }

// appliesTo reports whether v still applies to the leader of s.
func (v verdict) appliesTo(s Status) bool { return v.term == s.Term && v.leader == s.Leader }

// updateVerdictLocked brings the verdict up to date with this node's status and the latest pings.
func (d *Detector) updateVerdictLocked(s Status) {
	now := time.Now()
	d.updateElectionLocked(s, now) // first, because it compares s with the previous verdict
	if !d.verdict.appliesTo(s) {
		d.resetVerdictLocked(s, now)
	}
	if s.Leader == "" {
		d.extendElectionIfBusyLocked(s, now)
	}
	if s.CommitIndex > d.verdict.commitIndex {
		d.creditCommitLocked(s, now)
	}

	// When the leader stalls, the detector times a test write to this node's disk, a "probe", for comparison. A stall
	// during that write does not count as a stall of this node.
	selfStalled := s.Stalled >= d.cfg.MinSilence && !d.disk.pending
	if selfStalled {
		d.verdict.selfStalledAt = now
	}

	reason := d.examineLeaderLocked(s)
	d.verdict.setReason(reason, now)
	if s.Leader != "" {
		d.updateBackoffLocked(s, now)
	}
}

// resetVerdictLocked starts the verdict on a new term or a new leader.
func (d *Detector) resetVerdictLocked(s Status, now time.Time) {
	d.verdict = verdict{
		term:          s.Term,
		leader:        s.Leader,
		since:         now,
		selfStalledAt: now,
		workingSince:  now,
		commitIndex:   s.CommitIndex,
	}
	d.candidacy.quorumLost() // a quorum that was ready to vote for this node may not be any more

	// The leader has just made contact, so earlier failures to reach it no longer count.
	if l := d.links[s.Leader]; l != nil {
		l.failures = 0
		l.responseDueAt = time.Time{} // no ping is overdue
	}
}

// creditCommitLocked notes that the leader has committed more entries. So it is neither silent nor stalled, whatever
// its pings say, and both count from now.
func (d *Detector) creditCommitLocked(s Status, now time.Time) {
	d.verdict.commitIndex = s.CommitIndex
	d.verdict.committedAt = now
	if l := d.links[s.Leader]; l != nil && l.silence() > 0 {
		l.responseDueAt = now
	}
}

// examineLeaderLocked returns why this node has no working leader, or noSuspicion. It may start a disk probe.
func (d *Detector) examineLeaderLocked(s Status) suspicion {
	if s.State == raft.Leader {
		return noSuspicion
	}
	if s.Leader == "" {
		if d.electionHasTimeLocked(s) { // the latest election may still succeed
			return noSuspicion
		}
		return leaderUnknown
	}

	l := d.links[s.Leader]
	switch {
	case l == nil: // this node has not yet received the configuration that contains the leader
		return noSuspicion
	case l.failures >= maxFailures:
		return leaderUnreachable
	case l.silence() >= d.thresholdLocked(s, d.leaderSilenceLocked(s)):
		return leaderSilent
	case !l.sentAt.After(d.verdict.since): // the leader's latest response may be from before it was elected
		return noSuspicion
	case !l.report.IsLeader:
		return leaderSteppedDown
	default:
		return d.examineStallLocked(s, l)
	}
}

// logChange logs and counts the moments at which a leader becomes suspected, and at which it recovers.
func (d *Detector) logChange(before, after verdict) {
	if after.leader == "" {
		return
	}
	wasSuspected := after.continues(before) && before.leaderless()

	switch {
	case !wasSuspected && after.leaderless():
		d.cfg.Count(Suspected)
		d.cfg.Logger.Info("suspecting leader failure; polling the other voters",
			"leader", after.leader, "term", after.term, "reason", string(after.reason))
	case wasSuspected && !after.leaderless():
		d.cfg.Count(Recovered)
		d.cfg.Logger.Info("suspected leader recovered", "leader", after.leader, "term", after.term)
	}
}
