package failover

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// verdict is this node's opinion of the leader of a term.
type verdict struct {
	term   uint64
	leader string    // "" if raft knows none
	since  time.Time // when term or leader last changed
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
		d.verdict, d.agreedAt = verdict{term: s.Term, leader: s.Leader, since: now}, time.Time{}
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
	d.leaderStall.observe(d.reportedStallLocked(), d.minStall())
	d.verdict.reason = d.leaderlessReasonLocked(s)
	d.updateAttemptsLocked(s)
}

// updateAttemptsLocked forgets this node's attempts only once a leader has lasted, or two faulty nodes
// could take turns.
func (d *Detector) updateAttemptsLocked(s Status) {
	switch {
	case s.State == raft.Leader && s.Stalled >= d.minStall():
		d.attempts = max(1, d.attempts)
	case s.Leader != "" && !d.verdict.leaderless() && time.Since(d.verdict.since) >= d.cfg.Timeout+max(s.Stalled, d.leaderStall.stalled):
		d.attempts = 0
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
	case l.silence() >= d.thresholdLocked(l):
		return "not responding to pings"
	case !l.sentAt.After(d.verdict.since): // the report may precede its election
		return ""
	case !l.report.IsLeader:
		return "stepped down"
	case d.stalledLocked(l):
		return "stalled"
	default:
		return ""
	}
}

// reportedStallLocked returns for how long the leader has been stalled while this node followed it.
// Before that, this node's absence may have been the cause.
func (d *Detector) reportedStallLocked() time.Duration {
	l := d.links[d.verdict.leader]
	if l == nil {
		return 0
	}
	return max(0, min(l.report.Stalled, l.sentAt.Sub(d.verdict.since)))
}

// stalledLocked reports whether the leader is stalled, and this node would do better (RW28). A follower of a
// stalled leader has nothing to write, so it must probe its disk to know. If that is as slow, an
// election would only add writes.
func (d *Detector) stalledLocked(leader *link) bool {
	stalled := d.leaderStall.stalled
	if stalled < d.leaderStall.threshold+peakFactor*max(d.ownStall.get(), d.schedulingDelay.get(), leader.roundTrips.Max()) {
		return false
	}
	if d.probedAt.Before(leader.sentAt.Add(-stalled)) {
		wakeup.Signal(d.probe)
		return false
	}
	// If this node's full disk was the cause, the leader needs time to send the entries again.
	return time.Since(d.probeFailedAt) >= d.minStall()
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
