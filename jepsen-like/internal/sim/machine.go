package sim

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/node"
)

// This file starts and kills simulated nodes. A machine lasts for the whole run, and has at most one live
// [process] at a time, which runs the real node code.

// machine is the state of a node that survives restarts: its name, clock, disk and address. The
// cluster's mutex guards its fields.
type machine struct {
	cluster *Cluster
	host    host
	config  node.Config
	clock   *clock
	limits
	filter   messageFilter    // drops some of raft's outgoing messages in scenario tests; nil for none
	drift    float64          // the clock's drift without clock faults
	disk     faults.DiskState // the current disk fault
	paused   bool             // as by SIGSTOP
	removed  bool             // the node was removed from the cluster, so its next start wipes the disk
	moves    bool             // the peer address changes at each restart
	version  uint64           // the newest format of log entries that it supports; 0 for that of this binary
	upgrades bool             // it supports nextVersion from its first restart
	starts   int              // the number of processes so far
	process  *process         // the running process, nil if none
	dir      string           // the data directory of the running or the next process
	synced   syncHistory      // what it has made durable, for the checks in durability.go

	// cpuDelay is how long the node's work waits for a CPU. The mutex does not guard it.
	cpuDelay atomic.Int64

	// quorums.go uses the last two fields to decide whether the node should be able to help commit.
	// faultyUntil is when the effect of its last failpoint ends.
	faultyUntil time.Duration
	// voters has the names of the voters, as the node last knew them.
	voters []string
}

// nextVersion lets the simulation test upgrades. It is a higher version number for log entries, with the same
// format as the current one.
const nextVersion = fsm.EntryVersion + 1

// start launches a new process of m, unless one runs. It does not wait until it serves.
func (m *machine) start() {
	c := m.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	if m.process != nil || c.closed {
		return
	}
	if m.removed {
		m.wipeLocked()
	}
	if m.moves && m.starts > 0 {
		m.moveLocked()
	}
	if m.upgrades && m.starts > 0 {
		m.version = nextVersion
	}

	m.starts++
	driveSeed := c.seed + uint64(m.host)<<32 + uint64(m.starts)<<40 // differs for each node and start
	proc := &process{
		machine:       m,
		drive:         newDrive(driveSeed, faults.DiskHealthy),
		dir:           m.dir,
		terminate:     make(chan struct{}, 1),
		watchdogTicks: make(chan time.Time, 1),
		registry:      prometheus.NewRegistry(),
	}
	proc.ctx, proc.end = context.WithCancel(context.Background())
	proc.drive.killProcess = func() { m.kill(proc, eventExited, exitText(node.ExitStorage)+errInjected.Error()) }
	m.process = proc
	m.applyDiskLocked()
	c.recordEvent(m, "started", "")
	config := m.config
	deps := proc.deps()
	c.wg.Go(func() { proc.run(config, deps) })
}

// moveLocked assigns a new peer address to a stopped node.
func (m *machine) moveLocked() {
	m.config.PeerAddr = fmt.Sprintf("%s:%d", m.config.ID, 8000+m.starts)
	m.config.Cluster = slices.Clone(m.config.Cluster) // the other nodes share the slice, and keep the old address
	m.config.Cluster[m.host].Addr = m.config.PeerAddr
}

// wipeLocked empties a stopped node's disk.
func (m *machine) wipeLocked() {
	m.removed = false
	m.voters = nil
	err := os.RemoveAll(m.dir)
	if err == nil {
		err = os.Mkdir(m.dir, 0o700)
	}
	if err != nil {
		m.cluster.recordFailureLocked(err)
	}
}

// kill ends proc, and records the event what. It disconnects the process and copies its files for the next
// one, so that nothing that its goroutines still do has any effect. It does nothing if proc is nil or already
// dead.
func (m *machine) kill(proc *process, what, detail string) {
	c := m.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	if proc == nil || m.process != proc {
		return
	}

	m.process = nil
	if m.paused {
		c.setPausedLocked(m, false)
	}
	proc.end()
	c.network.down(m.host)
	next, err := os.MkdirTemp(c.dir, m.config.ID+"-")
	if err == nil {
		err = proc.drive.copyTo(proc.dir, next)
	}
	if err != nil {
		c.recordFailureLocked(err)
	}
	m.dir = next
	proc.drive.end()
	c.recordEvent(m, what, detail)
}

// yield stands for the time that the node's other goroutines need. It takes a millisecond, which the node tolerates as
// the resolution of its timers, and a microsecond more, so that a tiny limit on the load can be reached.
func (m *machine) yield() {
	time.Sleep(time.Millisecond + time.Microsecond + time.Duration(m.cpuDelay.Load()))
}

// running returns the process of m, nil if none.
func (m *machine) running() *process {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.process
}

// backend returns the consensus and the state of m, or nil if raft does not run.
func (m *machine) backend() *api.Backend {
	if proc := m.running(); proc != nil {
		return proc.backend.Load()
	}
	return nil
}

// applyDiskLocked passes m's disk fault on to the running process, and ticks the watchdog if the disk hangs.
// A pause is simulated by a hanging disk too, but without ticks, because it must not make the node exit.
func (m *machine) applyDiskLocked() {
	proc := m.process
	if proc == nil {
		return
	}
	state := m.disk
	if m.paused {
		proc.drive.set(faults.DiskHanging)
		return
	}
	proc.drive.set(state)
	if state != faults.DiskHanging {
		return
	}
	alreadyTicking := proc.tickingWatchdog.Swap(true)
	if !alreadyTicking {
		m.cluster.wg.Go(proc.watchdogTickLoop)
	}
}

// recordEvent adds an event of m to the run's history. [Check] examines the cause of every exit, so an exit
// also counts as one check.
func (c *Cluster) recordEvent(m *machine, what, detail string) {
	if what == eventExited {
		c.checks.count(eventExited)
	}
	if c.options.Recorder != nil {
		c.options.Recorder.AddEvent(history.NodeEvent{Node: m.config.ID, What: what, At: c.Now(), Detail: detail})
	}
}
