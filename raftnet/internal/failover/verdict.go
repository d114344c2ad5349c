package failover

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file decides whether this node has a working leader. [Detector.step] calls updateVerdictLocked several
// times per second, with this node's status s. The evidence is in the leader's [link]: its latest report, and
// sentAt, the time of the ping that fetched that report.
//
// The file also maintains these fields of the [Detector]:
//
//   - electionAt is when the latest election began, and termsWithoutLeader how many there were since a leader
//     was known. From them, electingLocked tells whether an election may still succeed.
//   - suspectedTerm is the term of a leader that seems to have failed, or 0. replacedLeaders counts such leaders
//     once they have a successor, and raises the result of thresholdLocked.
//   - ownCampaigns counts this node's recent tries at leading. Nodes with fewer campaign first.

// verdict is this node's opinion of the leader of a term: whether it works and, if not, why. The detector
// updates it in every step, and starts a new one when the term or the leader changes.
type verdict struct {
	term   uint64
	leader string    // "" if raft knows none
	since  time.Time // when term or leader last changed

	// unblockedAt is when this node last began to follow, or finished a slow operation. A leader is "stalled" while it
	// is stuck in one operation, or cannot commit. Before unblockedAt it may have been waiting for this node, so only
	// the time since then counts against it.
	unblockedAt time.Time
	// workingSince is since when the leader has been neither suspected nor stalled.
	workingSince time.Time

	// reason is why this node is leaderless, or "" if it is not. leaderlessAt is when it became leaderless.
	reason       string
	leaderlessAt time.Time
}

func (v verdict) leaderless() bool { return v.reason != "" }

// appliesTo reports whether v still applies to the leader of s.
func (v verdict) appliesTo(s Status) bool { return v.term == s.Term && v.leader == s.Leader }

// updateVerdictLocked brings the verdict up to date with this node's status and the latest pings.
func (d *Detector) updateVerdictLocked(s Status) {
	now := time.Now()
	if s.Term != d.verdict.term {
		d.electionAt = now
		d.termsWithoutLeader++
	}
	if !d.verdict.appliesTo(s) {
		d.resetVerdictLocked(s, now)
	}

	if s.Leader != "" {
		d.termsWithoutLeader = 0
	} else if s.Busy && d.electingLocked(s) {
		// This node is still storing its term or its vote. The time for the election starts afterwards.
		d.electionAt = now
	}

	// Each step with a leader overwrites leaderlessAt, so its last value is when the leader was lost.
	if !d.verdict.leaderless() {
		d.verdict.leaderlessAt = now
	}
	// Likewise, unblockedAt ends up as the last moment at which this node was stuck itself. The detector's own
	// disk probe does not count.
	if s.Stalled >= d.cfg.MinSilence && !d.disk.pending {
		d.verdict.unblockedAt = now
	}

	d.verdict.reason = d.examineLeaderLocked(s)
	if s.Leader != "" {
		d.judgeElectionLocked(s, now)
	}
}

// resetVerdictLocked starts the verdict on a new term or a new leader.
func (d *Detector) resetVerdictLocked(s Status, now time.Time) {
	d.verdict = verdict{term: s.Term, leader: s.Leader, since: now, unblockedAt: now, workingSince: now}
	d.agreedAt = time.Time{} // an earlier poll of the voters no longer counts

	// The leader has just made contact, so earlier failures to reach it no longer count.
	if l := d.links[s.Leader]; l != nil {
		l.failures = 0
		l.waitingSince = time.Time{}
	}
}

// judgeElectionLocked keeps a cluster that is slow everywhere from replacing one leader after another. It counts the
// suspected leaders that were replaced, so that their successors get more time, and resets the count once a leader
// works.
func (d *Detector) judgeElectionLocked(s Status, now time.Time) {
	if d.suspectedTerm != 0 && s.Term > d.suspectedTerm {
		d.replacedLeaders++
		d.suspectedTerm = 0
	}

	// The leader's progress comes from its latest report, unless this node is the leader.
	leader, reportedAt := s.Progress, now
	if l := d.links[s.Leader]; l != nil {
		leader, reportedAt = l.report.Progress, l.sentAt
	}
	// A leader proves itself in one of two ways: it works for long enough, or it commits its first entry
	// without having been suspected.
	workedFor := reportedAt.Sub(d.verdict.workingSince) - leader.Stalled
	committedInTime := leader.Serving && reportedAt.After(d.verdict.since) && d.suspectedTerm == 0

	switch {
	case d.verdict.leaderless() || leader.Stalled >= d.minStall():
		d.verdict.workingSince = now
		d.suspectedTerm = s.Term
		if s.State == raft.Leader {
			d.ownCampaigns = max(1, d.ownCampaigns) // this node has stalled as the leader, so others go first
		}
	case workedFor >= d.minStall() || committedInTime:
		d.replacedLeaders = 0
		d.suspectedTerm = 0
		// Reset d.ownCampaigns only after this longer time. Otherwise two faulty nodes that each work briefly could
		// keep campaigning first, and take turns as the leader.
		if workedFor >= d.cfg.Timeout {
			d.ownCampaigns = 0
		}
	}
}

// examineLeaderLocked returns why this node has no working leader. It returns "" if it has one, or is about
// to. It may start a disk probe: see examineStallLocked.
func (d *Detector) examineLeaderLocked(s Status) string {
	if s.State == raft.Leader || (s.Leader == "" && d.electingLocked(s)) {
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
	case !l.sentAt.After(d.verdict.since): // the report may be from before the leader was elected
		return ""
	case !l.report.IsLeader:
		return "stepped down"
	default:
		return d.examineStallLocked(s, l)
	}
}

// examineStallLocked returns "stalled" if the leader is stalled and an election would help, and
// otherwise "" (RW28 in docs/internals/raft-workarounds.md).
//
// If this node's disk is as slow as the leader's, an election would only add writes. The follower of a
// stalled leader has nothing to write, so it starts a disk probe to find out, and decides in a later step.
//
// The probe is one write, and d.disk has its times. For example, with a threshold of 1.2 s, the probe starts
// 1.2 s into the stall. If it takes 1 ms, the leader counts as stalled almost immediately. If it takes 500 ms,
// the leader gets another 4 × 500 ms.
func (d *Detector) examineStallLocked(s Status, leader *link) string {
	began, excess := d.measureStallLocked(s, leader)
	probedDuringStall := d.disk.began.After(began)
	ownWrite := d.disk.ended.Sub(d.disk.began)
	if !probedDuringStall || excess < delayFactor*ownWrite {
		if excess >= 0 {
			d.requestProbeLocked()
		}
		return ""
	}

	// A probe fails while this node's disk is full. If that was so a moment ago, the leader may have been
	// waiting for this node, and needs time to send the entries again.
	if time.Since(d.disk.failedAt) < d.minStall() {
		return ""
	}

	// A large request is still arriving, so the cause is a lack of bandwidth; see [congestion].
	if d.cfg.Peers.Receiving(d.minStall()) {
		d.congestion.record(s.Leader)
		if d.congestion.affectsAllLinks() {
			return ""
		}
	}
	return "stalled"
}

// measureStallLocked returns when the leader's stall began, and by how much it exceeds the threshold. The
// excess is negative until the threshold is reached.
func (d *Detector) measureStallLocked(s Status, leader *link) (began time.Time, excess time.Duration) {
	sinceUnblocked := leader.sentAt.Sub(d.verdict.unblockedAt)
	stalled := min(leader.report.Stalled, sinceUnblocked)
	overThreshold := stalled - d.thresholdLocked(s, d.minStall())

	// thresholdLocked() adds time for slow links and earlier elections. If the leader is stuck in a disk write, the
	// plain minStall() applies instead, because the disk probe shows directly whether this node would do better.
	writing := min(stalled, leader.report.WriteLatency)
	writeOverThreshold := writing - d.minStall()
	return leader.sentAt.Add(-stalled), max(overThreshold, writeOverThreshold)
}

// requestProbeLocked starts a disk probe, unless one is in progress or has just succeeded.
func (d *Detector) requestProbeLocked() {
	if !d.disk.pending && time.Since(d.disk.ended) >= d.minStall() {
		d.disk.pending = true
		wakeup.Signal(d.probeDue)
	}
}

// congestion remembers the leaders that stalled while a large request kept arriving.
//
// One such leader may have a bad link, so it is replaced. If maxCongestedLeaders in a row stall like that,
// all links are slow, and another election would only restart the transfer. [Detector.judgeElectionLocked] would not
// slow these elections down: each new leader commits some small entries first, and so seems to work.
type congestion struct {
	leaders []string // in order, without consecutive duplicates
	lastAt  time.Time
}

const maxCongestedLeaders = 3

// record notes that leader is stalled while it sends a large request.
func (c *congestion) record(leader string) {
	if time.Since(c.lastAt) > congestionMemory {
		c.leaders = nil
	}
	c.lastAt = time.Now()
	if len(c.leaders) < maxCongestedLeaders {
		c.leaders = slices.Compact(append(c.leaders, leader))
	}
}

func (c *congestion) affectsAllLinks() bool { return len(c.leaders) >= maxCongestedLeaders }

// minStall returns the lowest threshold for a stall.
func (d *Detector) minStall() time.Duration { return stallFactor * d.cfg.MinSilence }

// logChange logs and counts the moments at which a leader becomes suspected, and at which it recovers.
func (d *Detector) logChange(before, after verdict) {
	if after.leader == "" {
		return
	}
	sameLeader := before.since.Equal(after.since)
	wasSuspected := sameLeader && before.leaderless()

	switch {
	case !wasSuspected && after.leaderless():
		d.cfg.Count(Suspected)
		d.cfg.Logger.Info("suspecting leader failure; polling the other voters",
			"leader", after.leader, "term", after.term, "reason", after.reason)
	case wasSuspected && !after.leaderless():
		d.cfg.Count(Recovered)
		d.cfg.Logger.Info("suspected leader recovered", "leader", after.leader, "term", after.term)
	}
}
