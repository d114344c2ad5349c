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

// member is one node, across restarts. Each run of it is a process (process.go). The cluster's [faults.Target] methods
// call the methods here, from one goroutine at a time. Only watchExit runs in the background.
//
// A node runs either plain leasenode or chaosnode, a build that takes commands for clock and disk faults.
type member struct {
	cluster  *Cluster
	index    int
	id       string
	api      string // where it listens for clients
	dir, log string
	args     []string
	volume   *volume // holds dir; nil unless the power can be cut

	// clock and disk are the current faults. Only the Target methods access them.
	clock faults.ClockState
	disk  faults.DiskState
	// hadFatalDiskFault is set when a fatal disk fault (see isFatal) ends. A write may just have failed, in which case
	// the node is still running, but about to exit. So the next call of start gives it time to exit.
	hadFatalDiskFault bool
	// starts counts its processes, and the turns of the old binary that it has skipped.
	starts int

	mu   sync.Mutex
	last *process // nil before the first start
	// removed is set if the node exited because it was removed from the cluster. Its next start wipes the
	// data directory.
	removed bool
}

// createDir creates the empty data directory.
func (m *member) createDir() error {
	if entries, err := os.ReadDir(m.dir); err == nil && len(entries) > 0 {
		return fmt.Errorf("directory %s is not empty", m.dir)
	}
	if !m.cluster.cfg.PowerCuts {
		return os.MkdirAll(m.dir, 0o755)
	}
	err := os.MkdirAll(m.cluster.cfg.Dir, 0o755)
	if err == nil {
		m.volume, err = openVolume(m.dir)
	}
	return err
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

// start starts the node unless it is running. It first waits for a process that is exiting.
func (m *member) start() error {
	stillRunning, err := m.settleExit()
	if err != nil || stillRunning {
		return err
	}
	if err := m.wipeIfRemoved(); err != nil {
		return err
	}

	if err := m.logStart(); err != nil {
		return err
	}
	log, err := m.openLog()
	if err != nil {
		return err
	}
	binary, version := m.nextBinary()
	m.starts++
	command := proccluster.Command{Name: m.id, Path: binary, Args: m.args, Log: m.log}
	p, err := launch(command, m.cluster.cfg.Program)
	if err != nil {
		return errors.Join(err, log.Close())
	}

	m.mu.Lock()
	m.last = p
	m.mu.Unlock()
	m.cluster.recordEvent(m, "started", version)
	go m.watchExit(p, log)

	// Clock and disk faults outlive a restart, so send them to the new process. Only a chaosnode takes
	// commands.
	healthy := m.clock == (faults.ClockState{}) && m.disk == faults.DiskHealthy
	if healthy || p.commands == nil {
		return nil
	}
	return p.sendCommand(control.Command{Clock: &m.clock, Disk: &m.disk})
}

// nextBinary returns the binary for the next start, and a label for the "started" event.
//
// With an OldBinary, the run tests a cluster of mixed versions. The first node always runs the old binary. The others
// begin with the old one, and switch at every restart.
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

// UpgradeAtNextStart makes a node's next start use Binary rather than OldBinary. It has no effect on the first node.
// Like the methods of [faults.Target], it is for one goroutine at a time.
func (c *Cluster) UpgradeAtNextStart(node int) {
	if m := c.members[node]; m.starts%2 == 0 {
		m.starts++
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
	if m.cluster.cfg.Program != Chaosnode {
		if state != faults.DiskHealthy {
			return fmt.Errorf("disk state %q requires chaosnode", state)
		}
		return nil
	}

	previous := m.disk
	m.disk = state
	if isFatal(previous) {
		m.hadFatalDiskFault = true
	}
	if p := m.running(); p != nil {
		return p.sendCommand(control.Command{Disk: &state})
	}
	return nil
}

// isFatal reports whether a node exits if it writes to such a disk.
func isFatal(disk faults.DiskState) bool {
	return disk == faults.DiskFailing || disk == faults.DiskReadOnly || disk == faults.DiskHanging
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
	if m.volume != nil {
		err = errors.Join(err, m.volume.close())
	}
	return err
}
