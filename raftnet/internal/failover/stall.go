package failover

import (
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file examines a leader that is "stalled": it responds to pings, but reports that its work makes no progress.
//
// Replacing it helps only if another node would do better. If this node's disk is as slow as the leader's, an election
// would only add writes. So a follower times one write to its own disk, the "probe", before it suspects the leader:
//
//  1. The stall reaches a threshold, 1.2 s by default. The follower starts the probe.
//  2. The leader gets extra time of delayFactor (4) times the probe's duration: 4 ms if the probe takes 1 ms, but
//     2 s if it takes 500 ms.
//  3. If the stall outlasts the extra time too, the follower suspects the leader.

// examineStallLocked returns leaderStalled if the leader is stalled and an election would help, and
// otherwise noSuspicion (RW28 in docs/internals/raft-workarounds.md). The detector calls it several times per second,
// with this node's status s, so it never waits for the probe.
func (d *Detector) examineStallLocked(s Status, leader *link) suspicion {
	stallBegan, overThreshold := d.measureStallLocked(s, leader)
	if overThreshold < 0 {
		return noSuspicion
	}

	probedDuringStall := d.disk.began.After(stallBegan)
	extraTime := delayFactor * d.disk.duration()
	if !probedDuringStall || overThreshold < extraTime {
		d.requestProbeLocked()
		return noSuspicion
	}

	// A probe fails while this node's disk is full. After a recent failure, the leader may be stalled only because this
	// node could not store its entries, so give it time to send them again.
	if time.Since(d.disk.failedAt) < d.minStall() {
		return noSuspicion
	}

	lacksBandwidth := d.cfg.Peers.Receiving(d.minStall()) // a large raft request is still arriving
	if lacksBandwidth {
		// Only this leader's link may be bad. But if several leaders in a row have stalled like this, all links are.
		d.congestion.record(s.Leader)
		if d.congestion.affectsAllLinks() {
			return noSuspicion
		}
	}
	return leaderStalled
}

// measureStallLocked returns when the leader's stall began, and by how much it is over the threshold. That is negative
// until the threshold is reached.
func (d *Detector) measureStallLocked(s Status, leader *link) (began time.Time, overThreshold time.Duration) {
	reportedAt := leader.sentAt // the time of the ping that fetched leader.report

	// While this node was stuck itself, the leader may have been waiting for it, so that time does not count. If the
	// leader reports a stall of 3 s, but this node was stuck until 1 s before the report, the stall counts as 1 s.
	sinceSelfStalled := reportedAt.Sub(d.verdict.selfStalledAt)
	sinceCommit := reportedAt.Sub(d.verdict.committedAt) // negative if a commit has ended the reported stall
	stalled := min(leader.report.Stalled, sinceSelfStalled, sinceCommit)
	began = reportedAt.Add(-stalled)

	// The stall continues while the leader is silent. Otherwise a leader could use up one threshold after the other.
	stalled += leader.silence()

	// There are two thresholds, and it is enough to reach one. The general threshold has allowances for slow links and
	// for earlier elections that did not help.
	overGeneral := stalled - d.thresholdLocked(s, d.leaderStallLocked(s))

	// A leader that is stuck in a disk write gets no such allowances, because the probe shows directly whether this
	// node would do better.
	stalledInWrite := min(stalled, leader.report.WriteLatency)
	overWrite := stalledInWrite - d.leaderStallLocked(s)

	return began, max(overGeneral, overWrite)
}

// diskProbe is the state of the calls of [Node.ProbeDisk].
type diskProbe struct {
	pending      bool
	began, ended time.Time // of the latest probe that succeeded
	failedAt     time.Time
}

func (p diskProbe) duration() time.Duration { return p.ended.Sub(p.began) }

// requestProbeLocked starts a disk probe, unless one is in progress or has just succeeded.
func (d *Detector) requestProbeLocked() {
	if !d.disk.pending && time.Since(d.disk.ended) >= d.minStall() {
		d.disk.pending = true
		wakeup.Signal(d.probeDue)
	}
}

// probeDisk times one write to this node's disk, for comparison with a stalled leader.
func (d *Detector) probeDisk() {
	began := time.Now()
	err := d.cfg.Node.ProbeDisk()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.disk.pending = false
	if err == nil {
		d.disk.began = began
		d.disk.ended = time.Now()
		wakeup.Signal(d.changed)
	} else { // the store reports its own failure
		d.disk.failedAt = began
	}
}
