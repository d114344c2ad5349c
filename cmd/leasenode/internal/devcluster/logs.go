package devcluster

import "time"

const (
	// maxLogBytes is the size at which a node's log is rotated, checked every logInterval.
	maxLogBytes = 16 << 20
	logInterval = 5 * time.Second
)

// logLimits configures log rotation.
type logLimits struct {
	bytes    int64 // for each of the two files of a node
	interval time.Duration
}

// rotateLogs rotates the logs of running nodes. After a failure, it skips that process.
func (c *cluster) rotateLogs() {
	for _, r := range c.current {
		if !r.Running() || r.rotateFailed {
			continue
		}
		if err := r.RotateLog(c.logs.bytes); err != nil {
			r.rotateFailed = true
			c.cfg.Print("%v; the log grows until %s is restarted", err, r.node.ID)
		}
	}
}
