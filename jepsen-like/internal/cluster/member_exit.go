package cluster

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// exitTimeout is the grace period between SIGTERM and SIGKILL.
const exitTimeout = 15 * time.Second

// diskExitTimeout is how long to wait for an exit after a fatal disk fault if the node has not
// reported a failed write.
const diskExitTimeout = time.Second

// settleExit gives the node time to exit if it has a reason to, and reports whether it is still running. Otherwise
// start would leave a dying node alone, and the node would stay down.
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
	if p.terminating {
		return false, p.kill()
	}
	return true, nil
}

// timeToExit returns how long p may take to exit, or 0 if no exit is expected.
func (m *member) timeToExit(p *process) time.Duration {
	switch {
	case p.terminating:
		return exitTimeout
	case p.paused: // it cannot react to its disk
		return 0
	case p.writeFailed: // it will exit
		return exitTimeout
	case m.hadFatalDiskFault: // it may exit
		return diskExitTimeout
	default:
		return 0
	}
}

// watchExit waits for p to exit, records the event, and closes p.exited.
func (m *member) watchExit(p *process) {
	<-p.Done()
	m.cluster.network.down(m.index)
	killDetail := p.awaitOutput()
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
