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

// maintenanceLoop checks the integrity of the state file, and compacts it when that is due.
func (n *Node) maintenanceLoop() {
	snapshot := n.raft.SnapshotIndex()
	for pause, skip := n.cfg.Tuning.MaintenanceInterval, 0; ; {
		select {
		case <-n.ctx.Done():
			return
		case <-time.After(pause):
		}
		// A snapshot makes the same checks.
		if newest := n.raft.SnapshotIndex(); newest != snapshot || n.raft.Snapshotting() {
			snapshot = newest
		} else {
			began := time.Now()
			if err := n.cfg.FSM.CheckIntegrity(n.ctx); err != nil {
				return // the node is stopping, or the state machine has reported its failure
			}
			n.cfg.Metrics.integrityChecks.Observe(time.Since(began).Seconds())
			pause = min(max(n.cfg.Tuning.MaintenanceInterval, maintenanceRest*time.Since(began)), maxMaintenancePause)
		}
		if skip = max(0, skip-1); skip > 0 || n.cfg.Abstain() {
			continue
		}
		if err := n.compact(); err != nil && n.ctx.Err() == nil {
			skip = compactionBackoff
			n.cfg.Logger.Warn("compaction failed; the state file keeps its size", "retry_in", compactionBackoff*pause, "error", err)
		}
	}
}

// compact compacts the state file if it is due. It aborts if the copy reaches the disk's reserved
// space.
func (n *Node) compact() error {
	ctx, cancel := context.WithCancelCause(n.ctx)
	defer cancel(nil)
	n.joined.Go(func() {
		if n.pollUntil(ctx, diskPoll, n.cfg.Abstain) {
			cancel(errors.New("not enough disk space for a second state file"))
		}
	})
	return n.cfg.FSM.Compact(ctx)
}
