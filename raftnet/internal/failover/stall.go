package failover

import (
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file examines a leader that responds to pings, but reports that its work makes no progress.

// examineStallLocked returns leaderStalled if the leader is stalled and an election would help, and
// otherwise noSuspicion (RW28 in docs/internals/raft-workarounds.md).
//
// If this node's disk is as slow as the leader's, an election would only add writes. The follower of a
// stalled leader has nothing to write, so it starts a disk probe to find out, and decides in a later step.
//
// The probe is one write, and d.disk has its times. For example, with a threshold of 1.2 s, the probe starts
// 1.2 s into the stall. If it takes 1 ms, the leader counts as stalled almost immediately. If it takes 500 ms,
// the leader gets another 4 × 500 ms.
func (d *Detector) examineStallLocked(s Status, leader *link) suspicion {
	began, excess := d.measureStallLocked(s, leader)
	probedDuringStall := d.disk.began.After(began)
	ownWrite := d.disk.ended.Sub(d.disk.began)
	if !probedDuringStall || excess < delayFactor*ownWrite {
		if excess >= 0 { // the stall has reached the threshold
			d.requestProbeLocked()
		}
		return noSuspicion
	}

	// A probe fails while this node's disk is full. After a recent failure, the leader may be stalled only because this
	// node could not store its entries, so give it time to send them again.
	if time.Since(d.disk.failedAt) < d.minStall() {
		return noSuspicion
	}

	// If a large request is still arriving, the cause is a lack of bandwidth. An election helps only if another node
	// has a faster link; see [congestion].
	if d.cfg.Peers.Receiving(d.minStall()) {
		d.congestion.record(s.Leader)
		if d.congestion.affectsAllLinks() {
			return noSuspicion
		}
	}
	return leaderStalled
}

// measureStallLocked returns when the leader's stall began, and by how much it exceeds the threshold. The
// excess is negative until the threshold is reached.
func (d *Detector) measureStallLocked(s Status, leader *link) (began time.Time, excess time.Duration) {
	// While this node was stuck itself, the leader may have been waiting for it. Count only the time from then until
	// the ping that fetched the leader's report.
	sinceUnblocked := leader.sentAt.Sub(d.verdict.selfStalledAt)
	stalled := min(leader.report.Stalled, sinceUnblocked)
	overThreshold := stalled - d.thresholdLocked(s, d.minStall())

	// thresholdLocked() adds time for slow links and earlier elections. If the leader is stuck in a disk write, the
	// plain minStall() applies instead, because the disk probe shows directly whether this node would do better.
	writing := min(stalled, leader.report.WriteLatency)
	writeOverThreshold := writing - d.minStall()
	return leader.sentAt.Add(-stalled), max(overThreshold, writeOverThreshold)
}

// diskProbe is the state of the calls of [Node.ProbeDisk].
type diskProbe struct {
	pending      bool
	began, ended time.Time // of the latest that succeeded
	failedAt     time.Time
}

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
