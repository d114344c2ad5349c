package cluster

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/control"
)

// member is one node, across restarts. Each run of it is a process (process.go). The cluster's
// [faults.Target] methods call the methods here, from one goroutine at a time. Only watchExit runs in the
// background.
type member struct {
	cluster  *Cluster
	index    int
	id       string
	api      string // where it listens for clients
	dir, log string
	args     []string

	// clock and disk are the current faults. Only the Target methods access them.
	clock faults.ClockState
	disk  faults.DiskState
	// removed is set if the node exited because it was removed from the cluster. Its next start wipes the
	// data directory. Guarded by mu.
	removed bool
	// hadFatalDiskFault is set when a disk fault ends that makes a node exit if it writes. The node may still
	// be about to exit, so the next start waits for that.
	hadFatalDiskFault bool
	// starts counts its processes.
	starts int

	mu   sync.Mutex
	last *process // nil before the first start
}

// running returns the live process, or nil.
func (m *member) running() *process {
	p := m.latestProcess()
	if p == nil {
		return nil
	}
	select {
	case <-p.exited:
		return nil
	default:
		return p
	}
}

// exitTimeout is the grace period between SIGTERM and SIGKILL.
const exitTimeout = 15 * time.Second

// diskExitTimeout is how long to wait for an exit after a fatal disk fault if the node has not
// reported a failed write.
const diskExitTimeout = time.Second

// start starts the node unless it is running. It first waits for a process that is exiting.
func (m *member) start() error {
	if p := m.running(); p != nil {
		stillRunning, err := m.awaitExit(p)
		if err != nil {
			return err
		}
		if stillRunning {
			return nil
		}
	}
	m.hadFatalDiskFault = false
	if err := m.wipeIfRemoved(); err != nil {
		return err
	}

	if err := m.logStart(); err != nil {
		return err
	}
	binary, version := m.nextBinary()
	m.starts++
	command := proccluster.Command{Name: m.id, Path: binary, Args: m.args, Log: m.log}
	p, err := launch(command, m.cluster.cfg.Program, func(e faults.Event) { m.cluster.recordEvent(m, e.What, e.Detail) })
	if err != nil {
		return err
	}

	m.mu.Lock()
	m.last = p
	m.mu.Unlock()
	m.cluster.recordEvent(m, "started", version)
	go m.watchExit(p)

	// Clock and disk faults outlive a restart, so send them to the new process. Only a chaosnode takes
	// commands.
	healthy := m.clock == (faults.ClockState{}) && m.disk == faults.DiskHealthy
	if healthy || p.commands == nil {
		return nil
	}
	return p.sendCommand(control.Command{Clock: &m.clock, Disk: &m.disk})
}

// nextBinary returns the binary for the next start and, if there are two, a label for it. In that case the first
// node always runs the old binary, and the others alternate, beginning with the old one.
func (m *member) nextBinary() (binary, version string) {
	cfg := m.cluster.cfg
	switch {
	case cfg.OldBinary == "":
		return cfg.Binary, ""
	case m.index == 0 || m.starts%2 == 0:
		return cfg.OldBinary, "old binary"
	default:
		return cfg.Binary, "new binary"
	}
}

// logStart writes a separator to the node's log.
func (m *member) logStart() error {
	log, err := os.OpenFile(m.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(log, "---- starting %s, %v into the run\n", m.id, m.cluster.cfg.Now().Round(time.Millisecond))
	return errors.Join(err, log.Close())
}

// awaitExit gives p time to exit if it has a reason to, and reports whether it is still running. Otherwise
// start would leave a dying node alone, and the node would stay down. A process that outlasts its time after
// SIGTERM is killed.
func (m *member) awaitExit(p *process) (running bool, err error) {
	wait := time.Duration(0)
	switch {
	case p.terminating || (p.writeFailed && !p.paused): // it got SIGTERM or reported a failed write, so it will exit
		wait = exitTimeout
	case m.hadFatalDiskFault && !p.paused: // it may exit
		wait = diskExitTimeout
	}
	m.hadFatalDiskFault = false
	p.writeFailed = false
	select {
	case <-p.exited:
		return false, nil
	case <-time.After(wait):
	}
	if !p.terminating {
		return true, nil
	}
	return false, p.kill()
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

// latestProcess returns the most recent process, or nil before the first start.
func (m *member) latestProcess() *process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.last
}

func (m *member) kill() error {
	p := m.running()
	if p == nil {
		return nil
	}
	if err := p.kill(); err != nil {
		return err
	}
	m.cluster.recordEvent(m, "killed", "")
	return nil
}

func (m *member) terminate() error {
	p := m.running()
	if p == nil {
		return nil
	}
	p.terminating = true
	return p.Terminate()
}

func (m *member) setClock(state faults.ClockState) error {
	if m.cluster.cfg.Program != Chaosnode {
		return errors.New("clock faults require chaosnode")
	}
	m.clock = faults.ClockState{Rate: state.Rate} // a jump is not repeated after a restart
	if p := m.running(); p != nil {
		return p.sendCommand(control.Command{Clock: &state})
	}
	return nil
}

// setDisk replaces the node's disk fault. An unmodified leasenode supports only a healthy disk.
func (m *member) setDisk(state faults.DiskState) error {
	switch {
	case m.cluster.cfg.Program == Chaosnode:
		switch m.disk { // the fault that ends now
		case faults.DiskFailing, faults.DiskReadOnly, faults.DiskHanging:
			m.hadFatalDiskFault = true
		}
		m.disk = state
		if p := m.running(); p != nil {
			return p.sendCommand(control.Command{Disk: &state})
		}
		return nil
	case state == faults.DiskHealthy:
		return nil
	default:
		return fmt.Errorf("disk state %q requires chaosnode", state)
	}
}

// close kills the node and waits for it.
func (m *member) close() (err error) {
	if p := m.running(); p != nil {
		err = p.kill()
	}
	if last := m.latestProcess(); last != nil {
		<-last.exited
		last.wg.Wait()
	}
	return err
}
