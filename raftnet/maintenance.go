package raftnet

import (
	"time"
)

// Integrity checks are one maintenance interval apart for each checkBytes of the state file, so their
// average cost does not grow with it, up to maxCheckIntervals.
const checkBytes, maxCheckIntervals = 8 << 20, 120

// maintainer checks the integrity of the state file periodically.
type maintainer struct{ *replica }

func (m *maintainer) run() {
	snapshot := m.raft.SnapshotIndex()
	for unchecked := int64(0); ; {
		select {
		case <-m.ctx.Done():
			return
		case <-time.After(m.cfg.Tuning.MaintenanceInterval):
		}
		// A snapshot makes the same checks.
		if newest := m.raft.SnapshotIndex(); newest != snapshot || m.raft.Snapshotting() {
			snapshot, unchecked = newest, 0
		} else if unchecked++; unchecked >= min(m.cfg.FSM.Bytes()/checkBytes, maxCheckIntervals) {
			began := time.Now()
			if err := m.cfg.FSM.CheckIntegrity(m.ctx); err != nil {
				return // the node is stopping, or the state machine has reported its failure
			}
			m.cfg.Metrics.integrityChecks.Observe(time.Since(began).Seconds())
			unchecked = 0
		}
	}
}
