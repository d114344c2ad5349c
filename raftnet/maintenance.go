package raftnet

import "time"

const (
	// maintenanceRest is the least ratio of the pause after an integrity check to its duration. It
	// limits the cost to 1 % of one processor.
	maintenanceRest = 100
	// maxMaintenancePause limits that pause: the process may have been suspended during the check.
	maxMaintenancePause = 2 * time.Hour
	// compactionBackoff multiplies the pause after a failed compaction.
	compactionBackoff = 5
)

// maintenanceLoop checks the integrity of the state file, and compacts it when that is due.
func (n *Node) maintenanceLoop() {
	for pause := n.cfg.Tuning.MaintenanceInterval; ; {
		select {
		case <-n.ctx.Done():
			return
		case <-time.After(pause):
		}
		began := time.Now()
		if err := n.cfg.FSM.CheckIntegrity(n.ctx); err != nil {
			return // the node is stopping, or the state machine has reported its failure
		}
		n.cfg.Metrics.integrityChecks.Observe(time.Since(began).Seconds())
		pause = min(max(n.cfg.Tuning.MaintenanceInterval, maintenanceRest*time.Since(began)), maxMaintenancePause)
		if n.cfg.Abstain() { // the disk has no space for a second state file
			continue
		}
		if err := n.cfg.FSM.Compact(n.ctx); err != nil && n.ctx.Err() == nil {
			pause *= compactionBackoff
			n.cfg.Logger.Warn("compaction failed; the state file keeps its size", "retry_in", pause, "error", err)
		}
	}
}
