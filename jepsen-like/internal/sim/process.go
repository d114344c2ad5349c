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

// nodeHost is the state of a node that survives restarts: its name, clock, disk and address. The
// cluster's mutex guards its fields.
type nodeHost struct {
	cluster *Cluster
	host    host
	config  node.Config
	clock   *clock
	limits
	filter   messageFilter // of what raft sends, nil for none
	drift    float64       // baseline clock drift
	disk     faults.DiskState
	stopped  bool
	removed  bool   // the disk belongs to a removed member
	moves    bool   // the peer address changes at each restart
	version  uint64 // highest supported entry version; 0 for that of this binary
	upgrades bool   // it supports nextVersion from its first restart
	starts   int
	process  *process // the running process, nil if none
	dir      string
	synced   syncHistory
	// faultyUntil is when the effect of the last failpoint ends.
	faultyUntil time.Duration
	// voters is the latest result of expectedVoters for this disk.
	voters []string
}

// nextVersion is a synthetic entry version with the format of the current one.
const nextVersion = fsm.EntryVersion + 1

// process is one run of a node. Goroutines cannot be killed, so a killed process continues as a
// zombie until it is closed: disconnected from the network, and writing to an abandoned directory.
type process struct {
	machine *nodeHost
	drive   *drive
	dir     string
	ctx     context.Context // ends with the process
	end     context.CancelFunc

	terminate chan struct{}               // simulated SIGTERM
	wake      chan time.Time              // ticks the storage's watchdog
	stopping  atomic.Bool                 // its shutdown has begun
	waking    atomic.Bool                 // wakeLoop is running
	deposing  atomic.Bool                 // see deposeAfterSend
	leads     atomic.Pointer[func() bool] // set once its storage is open
	backend   atomic.Pointer[api.Backend] // set once raft runs
	registry  *prometheus.Registry
}

// start launches a new process of m, unless one runs. It does not wait until it serves.
func (m *nodeHost) start() {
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
	proc := &process{
		machine:   m,
		drive:     newDrive(c.seed+uint64(m.host)<<32+uint64(m.starts)<<40, faults.DiskHealthy),
		dir:       m.dir,
		terminate: make(chan struct{}, 1),
		wake:      make(chan time.Time, 1),
		registry:  prometheus.NewRegistry(),
	}
	proc.ctx, proc.end = context.WithCancel(context.Background())
	proc.drive.fail = func() { m.kill(proc, exited, exitText(node.ExitStorage)+errInjected.Error()) }
	m.process = proc
	m.applyDiskLocked()
	c.event(m, "started", "")
	config := m.config
	deps := proc.deps()
	c.wg.Go(func() { proc.run(config, deps) })
}

// moveLocked assigns a new peer address to a stopped node.
func (m *nodeHost) moveLocked() {
	m.config.PeerAddr = fmt.Sprintf("%s:%d", m.config.ID, 8000+m.starts)
	m.config.Cluster = slices.Clone(m.config.Cluster)
	m.config.Cluster[m.host].Addr = m.config.PeerAddr
}

// run opens the node and closes it when the process has ended.
func (proc *process) run(config node.Config, deps node.Deps) {
	config.DataDir = proc.dir
	opened, err := node.Open(proc.ctx, config, deps)
	if err != nil {
		if proc.ctx.Err() == nil {
			proc.machine.kill(proc, exited, proc.ended(err))
		}
		proc.cleanUp()
		return
	}

	var why string
	select {
	case <-proc.ctx.Done():
	case <-opened.Done():
		why = proc.ended(opened.Err())
	case <-proc.terminate:
		why = exitText(0) + "terminated"
	}

	proc.stopping.Store(true)
	if err := opened.Close(); err != nil {
		proc.machine.cluster.logger.Debug("close", "node", config.ID, "error", err)
	}
	proc.machine.kill(proc, exited, why)
	proc.cleanUp()
}

// wipeLocked empties a stopped node's disk.
func (m *nodeHost) wipeLocked() {
	m.removed = false
	m.voters = nil
	err := os.RemoveAll(m.dir)
	if err == nil {
		err = os.Mkdir(m.dir, 0o700)
	}
	if err != nil {
		m.cluster.fail(err)
	}
}

// ended records a removal, and returns the detail of the exit event.
func (proc *process) ended(err error) string {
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
		Exit:       func(err error) { m.kill(proc, exited, exitText(node.ExitCode(err))+err.Error()) },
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
	if err == nil && proc.ctx.Err() != nil { // died before
		return nil, errors.Join(net.ErrClosed, ln.Close())
	}
	return ln, err
}

// kill disconnects proc and copies its disk for the next process. It does nothing if proc has
// exited.
func (m *nodeHost) kill(proc *process, what, detail string) {
	c := m.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	if proc == nil || m.process != proc {
		return
	}

	m.process = nil
	if m.stopped {
		c.setPausedLocked(m, false)
	}
	proc.end()
	c.network.down(m.host)
	next, err := os.MkdirTemp(c.dir, m.config.ID+"-")
	if err == nil {
		err = proc.drive.copyTo(proc.dir, next)
	}
	if err != nil {
		c.fail(err)
	}
	m.dir = next
	proc.drive.end()
	c.event(m, what, detail)
}

// running returns the process of m, nil if none.
func (m *nodeHost) running() *process {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.process
}

// backend returns the consensus and the state of m, or nil if raft does not run.
func (m *nodeHost) backend() *api.Backend {
	if proc := m.running(); proc != nil {
		return proc.backend.Load()
	}
	return nil
}

// applyDiskLocked applies m's disk fault. The disk hangs while m is paused.
func (m *nodeHost) applyDiskLocked() {
	proc := m.process
	if proc == nil {
		return
	}
	state := m.disk
	if m.stopped {
		proc.drive.set(faults.DiskHanging)
		return // the watchdog is paused too
	}
	proc.drive.set(state)
	if state != faults.DiskHanging {
		return
	}
	alreadyWaking := proc.waking.Swap(true)
	if !alreadyWaking {
		m.cluster.wg.Go(proc.wakeLoop)
	}
}

// elected reports whether proc considers itself the leader.
func (proc *process) elected() bool {
	leads := proc.leads.Load()
	return leads != nil && (*leads)()
}

// leading reports whether proc considers itself the leader, and its term.
func (proc *process) leading() (term float64, leads bool) {
	if !proc.elected() {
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

// event notes an event of m.
func (c *Cluster) event(m *nodeHost, what, detail string) {
	if what == exited {
		c.evidence.add(exited)
	}
	if c.options.Recorder != nil {
		c.options.Recorder.AddEvent(history.NodeEvent{Node: m.config.ID, What: what, At: c.Now(), Detail: detail})
	}
}
