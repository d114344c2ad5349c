package raftnet

import (
	"time"
)

// A larger state file is checked less often, so that the average cost of the checks stays the same. Two
// checks are one maintenance interval apart for each checkBytes of the file, but at most maxCheckIntervals.
//
// For example, with an interval of a minute, a file of 80 MiB is checked every 10 minutes.
const (
	checkBytes        = 8 << 20
	maxCheckIntervals = 120
)

// maintainer checks the integrity of the state file periodically.
type maintainer struct{ *replica }

func (m *maintainer) run() {
	snapshot := m.raft.SnapshotIndex()
	var unchecked int64 // the intervals since the last check
	for {
		select {
		case <-m.ctx.Done():
			return
		case <-time.After(m.cfg.Tuning.MaintenanceInterval):
		}

		// Taking a snapshot checks the file too, so the count starts over.
		if newest := m.raft.SnapshotIndex(); newest != snapshot || m.raft.Snapshotting() {
			snapshot = newest
			unchecked = 0
			continue
		}

		unchecked++
		if unchecked < min(m.cfg.FSM.Bytes()/checkBytes, maxCheckIntervals) {
			continue
		}

		began := time.Now()
		if err := m.cfg.FSM.CheckIntegrity(m.ctx); err != nil {
			return // the node is stopping, or the state machine has reported its failure
		}
		m.cfg.Metrics.integrityChecks.Observe(time.Since(began).Seconds())
		unchecked = 0
	}
}
