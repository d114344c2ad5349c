package failover

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// verdict is this node's opinion of the leader of a term.
type verdict struct {
	term   uint64
	leader string    // "" if raft knows none
	since  time.Time // when term or leader last changed
	// unblockedAt is when this node last began to follow, or finished a slow operation. It may be the
	// cause of an earlier stall. workingSince is when the leader was last new, suspected or stalled.
	unblockedAt, workingSince time.Time
	// reason is why this node is leaderless, since leaderlessAt; "" if it is not.
	reason       string
	leaderlessAt time.Time
}

func (v verdict) leaderless() bool { return v.reason != "" }

// about reports whether v still applies to the leader of s.
func (v verdict) about(s Status) bool { return v.term == s.Term && v.leader == s.Leader }

func (d *Detector) updateVerdictLocked(s Status) {
	now := time.Now()
	if s.Term != d.verdict.term {
		d.electionAt = now
		d.elections++
	}
	if !d.verdict.about(s) {
		d.verdict, d.agreedAt = verdict{term: s.Term, leader: s.Leader, since: now, unblockedAt: now, workingSince: now}, time.Time{}
		if l := d.links[s.Leader]; l != nil { // it has just made contact, so earlier failures are over
			l.failures, l.waitingSince = 0, time.Time{}
		}
	}
	if s.Leader != "" {
		d.elections = 0
	} else if s.Busy && d.electingLocked(s) { // its own term or vote: the election's time starts afterwards
		d.electionAt = now
	}
	if !d.verdict.leaderless() {
		d.verdict.leaderlessAt = now
	}
	if s.Stalled >= d.cfg.MinSilence && !d.disk.pending {
		d.verdict.unblockedAt = now
	}
	d.verdict.reason = d.leaderlessReasonLocked(s)
	if s.Leader != "" {
		d.judgeElectionLocked(s, now)
	}
}

// judgeElectionLocked records whether the election of the current leader has helped.
func (d *Detector) judgeElectionLocked(s Status, now time.Time) {
	if d.suspectedTerm != 0 && s.Term > d.suspectedTerm {
		d.replaced = d.replaced + 1
		d.suspectedTerm = 0
	}
	leader, reportedAt := s.Progress, now
	if l := d.links[s.Leader]; l != nil {
		leader, reportedAt = l.report.Progress, l.sentAt
	}
	switch worked := reportedAt.Sub(d.verdict.workingSince) - leader.Stalled; {
	case d.verdict.leaderless() || leader.Stalled >= d.minStall():
		d.verdict.workingSince = now
		d.suspectedTerm = s.Term
		if s.State == raft.Leader {
			d.attempts = max(1, d.attempts)
		}
	case worked >= d.minStall(), leader.Serving && reportedAt.After(d.verdict.since) && d.suspectedTerm == 0:
		d.replaced = 0
		d.suspectedTerm = 0
		if worked >= d.cfg.Timeout { // any sooner, and two faulty nodes could take turns
			d.attempts = 0
		}
	}
}

// leaderlessReasonLocked returns why this node has no working leader. It returns "" if it has one, or
// is about to.
func (d *Detector) leaderlessReasonLocked(s Status) string {
	if s.State == raft.Leader || s.Leader == "" && d.electingLocked(s) {
		return ""
	}
	l := d.links[s.Leader]
	switch {
	case s.Leader == "":
		return "no leader is known"
	case l == nil: // this node has not yet received the configuration that contains the leader
		return ""
	case l.failures >= maxFailures:
		return "unreachable"
	case l.silence() >= d.thresholdLocked(s, d.cfg.MinSilence):
		return "not responding to pings"
	case !l.sentAt.After(d.verdict.since): // the report may precede its election
		return ""
	case !l.report.IsLeader:
		return "stepped down"
	case d.stalledLocked(s, l) && !d.congestedLocked(s):
		return "stalled"
	default:
		return ""
	}
}

// stalledLocked reports whether the leader is stalled, and this node would do better (RW28). A follower of a
// stalled leader has nothing to write, so it must probe its disk to know. If that is as slow, an
// election would only add writes.
func (d *Detector) stalledLocked(s Status, leader *link) bool {
	stalled := min(leader.report.Stalled, leader.sentAt.Sub(d.verdict.unblockedAt))
	excess := stalled - d.thresholdLocked(s, d.minStall())
	// For a write that hangs, the probe alone shows whether an election would help.
	excess = max(excess, min(stalled, leader.report.WriteLatency)-d.minStall())
	if d.disk.began.After(leader.sentAt.Add(-stalled)) && excess >= delayFactor*d.disk.ended.Sub(d.disk.began) {
		// If this node's full disk was the cause, the leader needs time to send the entries again.
		return time.Since(d.disk.failedAt) >= d.minStall()
	}
	if excess >= 0 && !d.disk.pending && time.Since(d.disk.ended) >= d.minStall() {
		d.disk.pending = true
		wakeup.Signal(d.probe)
	}
	return false
}

// congestedLocked reports whether an overdue leader is still sending a large request, like two before it:
// one alone may have had a bad link. Small entries commit in between, so the threshold does not back off.
func (d *Detector) congestedLocked(s Status) bool {
	if !d.cfg.Peers.Receiving(d.minStall()) {
		return false
	}
	if time.Since(d.congestedAt) > congestionMemory {
		d.congested = nil
	}
	d.congestedAt = time.Now()
	if len(d.congested) <= 2 {
		d.congested = slices.Compact(append(d.congested, s.Leader))
	}
	return len(d.congested) > 2
}

func (d *Detector) minStall() time.Duration { return stallFactor * d.cfg.MinSilence }

func (d *Detector) logChange(before, after verdict) {
	switch sameLeader := before.since.Equal(after.since); {
	case after.leader == "":
	case after.leaderless() && !(sameLeader && before.leaderless()):
		d.cfg.Count(Suspected)
		d.cfg.Logger.Info("suspecting leader failure; polling the other voters", "leader", after.leader, "term", after.term, "reason", after.reason)
	case sameLeader && before.leaderless() && !after.leaderless():
		d.cfg.Count(Recovered)
		d.cfg.Logger.Info("suspected leader recovered", "leader", after.leader, "term", after.term)
	}
}
