package sim

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/node"
	"github.com/leasenode/leasenode/raftnet"
)

// This file starts and kills simulated nodes. A machine lasts for the whole run, and has at most one live
// process at a time. A process runs the real node code, with the simulated clock, network and disk as its
// dependencies.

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

	// quorums.go uses the last two fields to decide whether the node should be able to help commit.
	// faultyUntil is when the effect of its last failpoint ends.
	faultyUntil time.Duration
	// voters has the names of the voters, as the node last knew them.
	voters []string
}

// nextVersion lets the simulation test upgrades. It is a higher version number for log entries, with the same
// format as the current one.
const nextVersion = fsm.EntryVersion + 1

// process is one run of a node. Goroutines cannot be killed, so a killed process continues as a
// zombie until it is closed: disconnected from the network, and writing to an abandoned directory.
type process struct {
	machine *machine
	drive   *drive
	dir     string
	ctx     context.Context // ends with the process
	end     context.CancelFunc

	terminate chan struct{} // simulated SIGTERM
	stopping  atomic.Bool   // its shutdown has begun

	// The storage's watchdog makes the node exit if a write hangs for too long. It looks at each tick on
	// watchdogTicks. tickingWatchdog is set while [process.watchdogTickLoop] sends those ticks.
	watchdogTicks   chan time.Time
	tickingWatchdog atomic.Bool

	// deposing is set by the failpoint deposeAfterSend. It tells the transport to make a follower start an
	// election during this leader's current write.
	deposing atomic.Bool

	// The simulation looks inside the node through these.
	leads    atomic.Pointer[func() bool] // set once its storage is open
	backend  atomic.Pointer[api.Backend] // set once raft runs
	registry *prometheus.Registry
}

// isDead reports whether the process has exited or was killed. Its goroutines may still be running.
func (proc *process) isDead() bool { return proc.ctx.Err() != nil }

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
	proc.drive.fail = func() { m.kill(proc, eventExited, exitText(node.ExitStorage)+errInjected.Error()) }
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

// run opens the node and closes it when the process has ended.
func (proc *process) run(config node.Config, deps node.Deps) {
	config.DataDir = proc.dir
	opened, err := node.Open(proc.ctx, config, deps)
	if err != nil {
		if !proc.isDead() {
			proc.machine.kill(proc, eventExited, proc.noteExit(err))
		}
		proc.cleanUp()
		return
	}

	var why string
	select {
	case <-proc.ctx.Done(): // already killed, so the kill below does nothing
	case <-opened.Done():
		why = proc.noteExit(opened.Err())
	case <-proc.terminate:
		why = exitText(0) + "terminated"
	}

	proc.stopping.Store(true)
	if err := opened.Close(); err != nil {
		proc.machine.cluster.logger.Debug("close", "node", config.ID, "error", err)
	}
	proc.machine.kill(proc, eventExited, why)
	proc.cleanUp()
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
		m.cluster.failLocked(err)
	}
}

// noteExit handles the error with which a node exits. If the node was removed from the cluster, it marks the
// machine to be wiped. It returns the text for the exit event.
func (proc *process) noteExit(err error) string {
	code := node.ExitCode(err)
	if code == node.ExitRemoved {
		proc.machine.cluster.mu.Lock()
		proc.machine.removed = true
		proc.machine.cluster.mu.Unlock()
	}
	return exitText(code) + err.Error()
}

// cleanUp removes a killed process's abandoned directory.
func (proc *process) cleanUp() {
	c := proc.machine.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	if proc.dir != proc.machine.dir {
		_ = os.RemoveAll(proc.dir)
	}
}

// deps connects a real node to the simulated clock, network and disk.
func (proc *process) deps() node.Deps {
	m, c := proc.machine, proc.machine.cluster
	p := node.Deps{
		Clock:  m.clock,
		Logger: c.logger.Named(m.config.ID),
		Listen: proc.listen,
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			stop := context.AfterFunc(proc.ctx, cancel)
			defer stop()
			return c.dial(ctx, proc, addr)
		},
		OpenStores: proc.openStores,
		Exit:       func(err error) { m.kill(proc, eventExited, exitText(node.ExitCode(err))+err.Error()) },
		NewTransport: func(port *peer.Port, logger hclog.Logger) raftnet.Transport {
			return &transport{
				Transport: peer.NewTransport(port, logger),
				proc:      proc,
				filter:    m.filter,
				installed: map[raft.ServerID]installation{},
			}
		},
		Wrap: func(consensus api.Consensus, state api.State) (api.Consensus, api.State) {
			proc.backend.Store(&api.Backend{Consensus: consensus, State: state})
			return &policyConsensus{Consensus: consensus, cluster: c, keys: drawProfile(c.seed).keyQuota}, state
		},
		Tuning:      m.tuning,
		StateLimits: m.state,
		EventLog:    m.events,
		APILimits:   m.api,
		Watch:       m.watch,
		Registry:    proc.registry,

		EntryVersion: m.version,
	}
	return p
}

func (proc *process) listen(addr string) (net.Listener, error) {
	ln, err := proc.machine.cluster.network.listen(proc.machine.host, addr)
	if err == nil && proc.isDead() { // a dead process must not occupy the address
		return nil, errors.Join(net.ErrClosed, ln.Close())
	}
	return ln, err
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
		c.failLocked(err)
	}
	m.dir = next
	proc.drive.end()
	c.recordEvent(m, what, detail)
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

// isLeader reports whether proc considers itself the leader.
func (proc *process) isLeader() bool {
	leads := proc.leads.Load()
	return leads != nil && (*leads)()
}

// leading reports whether proc considers itself the leader, and its term.
func (proc *process) leading() (term float64, leads bool) {
	if !proc.isLeader() {
		return 0, false
	}
	return proc.term(), true
}

// term reads the current term from proc's metrics, or returns 0.
func (proc *process) term() float64 {
	families, err := proc.registry.Gather()
	if err != nil {
		return 0
	}
	for _, family := range families {
		if family.GetName() == "leasenode_term" {
			return family.GetMetric()[0].GetGauge().GetValue()
		}
	}
	return 0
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
