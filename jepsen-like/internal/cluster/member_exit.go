package cluster

import (
	"fmt"
	"os"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// exitTimeout is the grace period between SIGTERM and SIGKILL.
const exitTimeout = 15 * time.Second

// diskExitTimeout is how long to wait for a node that may exit: its disk was made to fail, but the node has not
// reported a failed write.
const diskExitTimeout = time.Second

// settleExit gives the node time to exit if it has a reason to, and reports whether it is still running.
//
// [member.start] does nothing for a running node. Without this wait, a node that is about to exit, after SIGTERM or a
// failed write, would not be restarted, and would stay down.
func (m *member) settleExit() (stillRunning bool, err error) {
	p := m.running()
	if p == nil {
		m.hadFatalDiskFault = false
		return false, nil
	}
	wait := m.timeToExit(p)
	// Wait only once for each disk fault.
	m.hadFatalDiskFault = false
	p.writeFailed = false

	select {
	case <-p.exited:
		return false, nil
	case <-time.After(wait):
	}
	if p.terminating { // it has ignored SIGTERM for too long
		return false, p.kill()
	}
	return true, nil
}

// timeToExit returns how long p may take to exit, or 0 if no exit is expected.
func (m *member) timeToExit(p *process) time.Duration {
	switch {
	case p.terminating:
		return exitTimeout
	case p.paused: // it cannot notice a disk fault
		return 0
	case p.writeFailed: // it has reported a failed write, so it will exit
		return exitTimeout
	case m.hadFatalDiskFault: // it exits only if it has tried to write
		return diskExitTimeout
	default:
		return 0
	}
}

// watchExit follows the log of p until it exits, records the exit, and closes p.exited.
func (m *member) watchExit(p *process, log *os.File) {
	m.followLog(p, log)
	m.cluster.network.down(m.index)
	killDetail := p.awaitOutput() // the node's report that it has killed itself, or ""
	switch {
	case p.wasKilled(): // member.kill records that event
	case killDetail != "": // a disk fault made the node kill itself during a snapshot
		m.cluster.recordEvent(m, faults.Killed, killDetail)
	default:
		m.mu.Lock()
		m.removed = p.ExitCode() == exitRemoved
		m.mu.Unlock()
		m.cluster.recordEvent(m, "exited", fmt.Sprintf("exit code %d: %s", p.ExitCode(), p.LastLines(exitLogLines)))
	}
	close(p.exited)
}

// exitLogLines is the number of log lines to include in an exit event.
const exitLogLines = 3
