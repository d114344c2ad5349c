package sim

import (
	"context"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/node"
	"github.com/leasenode/leasenode/raftnet"
)

// This file runs the real node code as a simulated process, with the simulated clock, network and disk as its
// dependencies. The process belongs to a [machine], which starts and kills it.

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

	// The storage has a watchdog, which makes the node exit if a write hangs for too long. The watchdog checks whenever
	// it receives from watchdogTicks. tickingWatchdog is set while [process.watchdogTickLoop] sends those ticks.
	watchdogTicks   chan time.Time
	tickingWatchdog atomic.Bool

	deposal deposal // a request to replace this leader during its current write; see deposeAfterSend

	// The simulation looks inside the node through these.
	leads    atomic.Pointer[func() bool] // set once its storage is open
	backend  atomic.Pointer[api.Backend] // set once raft runs
	registry *prometheus.Registry
}

// isDead reports whether the process has exited or was killed. Its goroutines may still be running.
func (proc *process) isDead() bool { return proc.ctx.Err() != nil }

// run opens the node, and closes it when it is killed, fails or is terminated. In each case, [machine.kill] is what
// disconnects the process and records its end.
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

// cleanUp removes an ended process's directory. [machine.kill] has copied the files to a new one for the next process.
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
	return node.Deps{
		Clock:      m.clock,
		Logger:     c.logger.Named(m.config.ID),
		Yield:      m.yield,
		Listen:     proc.listen,
		Dial:       proc.dial,
		OpenStores: proc.openStores,
		Exit:       func(err error) { m.kill(proc, eventExited, exitText(node.ExitCode(err))+err.Error()) },
		NewTransport: func(port *peer.Port, logger hclog.Logger) raftnet.Transport {
			return &transport{
				Transport:     peer.NewTransport(port, logger),
				proc:          proc,
				filter:        m.filter,
				installations: newInstallations(),
			}
		},
		// Wrap gives the simulation direct access to the node's raft and state, and adds the seed's quota of keys.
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
}

// dial connects to addr. The attempt is canceled if the process dies.
func (proc *process) dial(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(proc.ctx, cancel)
	defer stop()
	return proc.machine.cluster.dial(ctx, proc, addr)
}

func (proc *process) listen(addr string) (net.Listener, error) {
	ln, err := proc.machine.cluster.network.listen(proc.machine.host, addr)
	if err == nil && proc.isDead() { // a dead process must not occupy the address
		return nil, errors.Join(net.ErrClosed, ln.Close())
	}
	return ln, err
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
