package raftnet

import (
	"context"
	"errors"
	"time"
)

const (
	// maintenanceRest is the minimum ratio of the pause after an integrity check to its duration.
	// It limits the cost to 1% of one CPU.
	maintenanceRest = 100
	// maxMaintenancePause limits that pause: the process may have been suspended during the check.
	maxMaintenancePause = 2 * time.Hour
	// compactionBackoff is the number of integrity checks before a failed compaction is retried.
	compactionBackoff = 5
	// diskPoll is how often a compaction checks whether the disk is full.
	diskPoll = 20 * time.Millisecond
)

// maintainer maintains the state file.
type maintainer struct{ *replica }

// run checks the integrity of the state file, and compacts it when that is due.
func (m *maintainer) run() {
	snapshot := m.raft.SnapshotIndex()
	for pause, skip := m.cfg.Tuning.MaintenanceInterval, 0; ; {
		select {
		case <-m.ctx.Done():
			return
		case <-time.After(pause):
		}
		// A snapshot makes the same checks.
		if newest := m.raft.SnapshotIndex(); newest != snapshot || m.raft.Snapshotting() {
			snapshot = newest
		} else {
			began := time.Now()
			if err := m.cfg.FSM.CheckIntegrity(m.ctx); err != nil {
				return // the node is stopping, or the state machine has reported its failure
			}
			m.cfg.Metrics.integrityChecks.Observe(time.Since(began).Seconds())
			pause = min(max(m.cfg.Tuning.MaintenanceInterval, maintenanceRest*time.Since(began)), maxMaintenancePause)
		}
		if skip = max(0, skip-1); skip > 0 || m.cfg.Abstain() {
			continue
		}
		if err := m.compact(); err != nil && m.ctx.Err() == nil {
			skip = compactionBackoff
			m.cfg.Logger.Warn("compaction failed; the state file keeps its size", "retry_in", compactionBackoff*pause, "error", err)
		}
	}
}

// compact compacts the state file if it is due. It aborts if the copy reaches the disk's reserved
// space.
func (m *maintainer) compact() error {
	ctx, cancel := context.WithCancelCause(m.ctx)
	defer cancel(nil)
	m.wg.Go(func() {
		if m.pollUntil(ctx, diskPoll, m.cfg.Abstain) {
			cancel(errors.New("not enough disk space for a second state file"))
		}
	})
	return m.cfg.FSM.Compact(ctx)
}
