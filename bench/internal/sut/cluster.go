package sut

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// members is how many processes a cluster has.
const members = 3

const (
	// readyTimeout limits startup, and allows for a busy machine.
	readyTimeout = time.Minute
	// probeTimeout limits one probe of one member.
	probeTimeout = 2 * time.Second
	// probeInterval is the time between leader probes.
	probeInterval = 10 * time.Millisecond
)

// role is the role of a serving member.
type role uint8

const (
	follows role = iota
	leads
)

// Cluster is a running system under test: three processes, its members, which are numbered from 0. [StartEtcd],
// [StartLeasenode] and [StartZooKeeper] fill in what differs between the systems (commands, probe and initialize),
// and call start. The methods are safe for concurrent use.
type Cluster struct {
	name, version string
	addrs         []string       // for clients
	metrics       []string       // URLs; leasenode only
	tls           tlsfiles.Files // of members and clients; empty without TLS
	commands      []proccluster.Command
	hosts         []Host         // where each member runs; nil on the loopback interface
	injector      *slow.Injector // slows the members' syncs and links; nil without delays
	closeInjector sync.Once
	ports         *portblock.Block
	// probe returns the role of the member at a client address, or an error if it is not serving.
	probe func(ctx context.Context, addr string) (role, error)
	// initialize runs once after the first start; nil if the system needs no such step.
	initialize func(context.Context) error

	mu        sync.Mutex
	processes proccluster.Cluster
	cgroups   []proc.Cgroup // of each member; nil without a CPU limit
}

// Name returns the name of the system.
func (c *Cluster) Name() string { return c.name }

// Version returns the version that the system reports.
func (c *Cluster) Version() string { return c.version }

// Addrs are the client addresses of all members: host:port.
func (c *Cluster) Addrs() []string { return c.addrs }

// Target is how clients reach the system.
func (c *Cluster) Target() client.Target { return client.Target{Addrs: c.addrs, TLS: c.tls} }

// url returns the URL of an address of a member.
func (c *Cluster) url(addr string) string {
	if c.tls.Set() {
		return "https://" + addr
	}
	return "http://" + addr
}

// Metrics are the URLs of the members' metrics, leasenode only.
func (c *Cluster) Metrics() []string { return c.metrics }

// start starts all members and waits until all of them serve and one leads. If that
// fails, none is left running.
func (c *Cluster) start(ctx context.Context) (*Cluster, error) {
	c.processes = make(proccluster.Cluster, len(c.commands))
	for i := range c.commands {
		if err := c.Restart(i); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if c.initialize != nil {
		if err := c.initialize(ctx); err != nil {
			// Errorf quotes the log of a member that has exited, before the caller deletes it.
			return nil, errors.Join(fmt.Errorf("initialize %s: %w", c.name, err), c.Close())
		}
	}
	if err := c.AwaitReady(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Cluster) startMember(member int) (*proccluster.Process, error) {
	command := c.commands[member]
	if c.cgroups != nil {
		words := slices.Concat(c.cgroups[member].Prefix(), []string{command.Path}, command.Args)
		command.Path, command.Args = words[0], words[1:]
	}
	if c.hosts != nil {
		return c.hosts[member].Start(command)
	}
	if c.injector != nil {
		return c.injector.Start(command)
	}
	return proccluster.Start(command)
}

// current returns a copy of the list of processes, which Restart changes.
func (c *Cluster) current() proccluster.Cluster {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.processes)
}

// Process returns the latest process of a member.
func (c *Cluster) Process(member int) *proccluster.Process { return c.current()[member] }

// Pids are the process ids of the members.
func (c *Cluster) Pids() []int {
	var pids []int
	for _, p := range c.current() {
		pids = append(pids, p.PID())
	}
	return pids
}

// DelayedSyncs returns the syncs of all members that [Home.Delays] has delayed.
func (c *Cluster) DelayedSyncs() slow.Syncs {
	if c.injector == nil {
		return slow.Syncs{}
	}
	return c.injector.Delayed()
}

// Leader returns the index of the leader.
func (c *Cluster) Leader(ctx context.Context) (int, error) {
	var probeErr error
	for i, addr := range c.addrs {
		role, err := c.probeOnce(ctx, addr)
		switch {
		case err != nil:
			probeErr = err
		case role == leads:
			return i, nil
		}
	}
	return 0, fmt.Errorf("%s: no leader: %w", c.name, errors.Join(probeErr, ctx.Err()))
}

// AwaitLeader is like [Cluster.Leader], but waits for an election to end.
func (c *Cluster) AwaitLeader(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	for {
		leader, err := c.Leader(ctx)
		if err == nil {
			return leader, nil
		}
		if !wakeup.Sleep(ctx, probeInterval) {
			return leader, err
		}
	}
}

func (c *Cluster) probeOnce(ctx context.Context, addr string) (role, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return c.probe(ctx, addr)
}

// Kill kills a member with SIGKILL and returns when it is gone.
func (c *Cluster) Kill(member int) error { return c.Process(member).Kill() }

// Restart starts a killed member again, on its data. It does not wait until it serves.
func (c *Cluster) Restart(member int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	p, err := c.startMember(member)
	if err != nil {
		return err
	}
	c.processes[member] = p
	return nil
}

// AwaitReady returns when all members serve and one of them leads.
func (c *Cluster) AwaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if err := c.current().Await(ctx, c.ready); err != nil {
		return fmt.Errorf("%s is not ready: %w", c.name, err)
	}
	return nil
}

// AwaitMember returns when a member serves. Unlike [Cluster.AwaitReady], it costs the others no connections.
func (c *Cluster) AwaitMember(ctx context.Context, member int) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	return c.current().Await(ctx, func(ctx context.Context) error {
		_, err := c.probeOnce(ctx, c.addrs[member])
		return err
	})
}

// ready returns why the cluster is not ready, or nil.
func (c *Cluster) ready(ctx context.Context) error {
	leaders := 0
	for _, addr := range c.addrs {
		role, err := c.probeOnce(ctx, addr)
		if err != nil {
			return fmt.Errorf("%s: %w", addr, err)
		}
		if role == leads {
			leaders++
		}
	}
	if leaders != 1 {
		return fmt.Errorf("%d members claim leadership", leaders)
	}
	return nil
}

// Exited returns an error if a member has exited.
func (c *Cluster) Exited() error { return c.current().Exited() }

// Close kills all members and returns when they are gone.
func (c *Cluster) Close() error {
	err := c.current().Kill()
	if c.injector != nil {
		c.closeInjector.Do(c.injector.Close)
	}
	_ = c.ports.Close() // an error changes nothing: the cluster is gone

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, group := range c.cgroups {
		err = errors.Join(err, group.Remove())
	}
	c.cgroups = nil
	return err
}
