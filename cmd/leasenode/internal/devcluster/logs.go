package devcluster

import "time"

const (
	// maxLogBytes is the size at which the log of a node becomes its second log, and
	// logInterval how often that is checked.
	maxLogBytes = 16 << 20
	logInterval = 5 * time.Second
)

// logLimits bound the logs of the nodes.
type logLimits struct {
	bytes    int64 // for each of the two files of a node
	interval time.Duration
}

// rotateLogs bounds the logs of the nodes that run. It reports a fault, and tries no further.
func (c *cluster) rotateLogs() {
	for _, r := range c.current {
		if !r.Running() || r.logFault {
			continue
		}
		if err := r.RotateLog(c.logs.bytes); err != nil {
			r.logFault = true
			c.cfg.Print("%v; the log grows until %s is restarted", err, r.node.ID)
		}
	}
}
