package raftnet

import (
	"context"
	"errors"
	"time"
)

const (
	// Integrity checks are one maintenance interval apart for each checkBytes of the state file, so
	// their average cost does not grow with it, up to maxCheckIntervals.
	checkBytes, maxCheckIntervals = 8 << 20, 120
	// compactionBackoff is the number of intervals before a failed compaction is retried.
	compactionBackoff = 5
	// diskPoll is how often a compaction checks whether the disk is full.
	diskPoll = 20 * time.Millisecond
)

// maintainer maintains the state file.
type maintainer struct{ *replica }

// run checks the integrity of the state file, and compacts it when that is due.
func (m *maintainer) run() {
	snapshot := m.raft.SnapshotIndex()
	pause := m.cfg.Tuning.MaintenanceInterval
	for unchecked, skip := int64(0), 0; ; {
		select {
		case <-m.ctx.Done():
			return
		case <-time.After(pause):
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
