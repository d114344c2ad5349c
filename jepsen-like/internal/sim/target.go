package sim

import (
	"context"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// This file has the methods through which a schedule or a scenario test injects faults into a [Cluster].
//
// A route is one direction between two hosts. c.links has the fault that was set for each route. A pause is
// simulated by cutting all routes of a host, so the network gets the combination of c.links and the pauses.

// Nodes implements [faults.Target].
func (c *Cluster) Nodes() int { return len(c.machines) }

// Holders implements [faults.Target].
func (c *Cluster) Holders() int { return len(c.holders) }

// Leader implements [faults.Target]. If several nodes consider themselves the leader, it returns the one with
// the highest term.
func (c *Cluster) Leader(context.Context) (int, bool) {
	leader := 0
	highestTerm := 0.0 // terms are read from a metric, so they are floats
	found := false
	for i, m := range c.machines {
		proc := m.running()
		if proc == nil {
			continue
		}
		if term, leads := proc.leading(); leads && term >= highestTerm {
			leader = i
			highestTerm = term
			found = true
		}
	}
	return leader, found
}

// SetLink implements [faults.Target].
func (c *Cluster) SetLink(from, to int, state faults.LinkState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.links[route{host(from), host(to)}] = state
	c.applyRouteLocked(route{host(from), host(to)})
}

// SetClientLink implements [faults.Target].
func (c *Cluster) SetClientLink(node int, state faults.LinkState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.clientHosts() {
		for _, r := range bothDirections(host(node), clientHost(i)) {
			c.links[r] = state
			c.applyRouteLocked(r)
		}
	}
}

// clientHosts returns the number of hosts that are not nodes. Each holder has one, and all other clients share one.
func (c *Cluster) clientHosts() int { return 1 + len(c.holders) }

func bothDirections(a, b host) []route { return []route{{a, b}, {b, a}} }

// applyRouteLocked applies a route's fault. The route is partitioned while either host is paused.
func (c *Cluster) applyRouteLocked(r route) {
	state := c.links[r]
	state.Cut = state.Cut || c.pausedLocked(r.from) || c.pausedLocked(r.to)
	c.network.set(r, state)
}

func (c *Cluster) pausedLocked(h host) bool {
	switch {
	case h.isNode():
		return c.machines[h].paused
	case h == plainClientHost:
		return false
	default:
		return c.holders[holderOf(h)].isPaused()
	}
}

// Kill implements [faults.Target].
func (c *Cluster) Kill(node int) error {
	m := c.machines[node]
	m.kill(m.running(), "killed", "")
	return nil
}

// Start implements [faults.Target].
func (c *Cluster) Start(node int) error {
	c.machines[node].start()
	return nil
}

// Terminate implements [faults.Target].
func (c *Cluster) Terminate(node int) error {
	if proc := c.machines[node].running(); proc != nil {
		wakeup.Signal(proc.terminate)
	}
	return nil
}

// Stop implements [faults.Target]. Goroutines cannot be paused, so it blocks the node's disk and
// network instead. Its timers keep running.
func (c *Cluster) Stop(node int) error {
	c.setPaused(node, true)
	return nil
}

// Continue implements [faults.Target].
func (c *Cluster) Continue(node int) error {
	c.setPaused(node, false)
	return nil
}

func (c *Cluster) setPaused(node int, paused bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.machines[node]; m.process != nil {
		c.setPausedLocked(m, paused)
	}
}

func (c *Cluster) setPausedLocked(m *machine, paused bool) {
	m.paused = paused
	m.applyDiskLocked()
	c.applyRoutesLocked(m.host)
}

// applyRoutesLocked applies the state of all routes to and from h.
func (c *Cluster) applyRoutesLocked(h host) {
	for i := range c.machines {
		if host(i) != h {
			for _, r := range bothDirections(h, host(i)) {
				c.applyRouteLocked(r)
			}
		}
	}
	for i := range c.clientHosts() {
		for _, r := range bothDirections(h, clientHost(i)) {
			if h.isNode() { // clients have no routes to each other
				c.applyRouteLocked(r)
			}
		}
	}
}

// StopHolder implements [faults.Target]. It blocks the workload. The holder library's goroutines
// keep running, but are partitioned.
func (c *Cluster) StopHolder(holder int) error {
	c.setHolderPaused(holder, true)
	return nil
}

// ContinueHolder implements [faults.Target].
func (c *Cluster) ContinueHolder(holder int) error {
	c.setHolderPaused(holder, false)
	return nil
}

func (c *Cluster) setHolderPaused(holder int, paused bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holders[holder].setPaused(paused)
	c.applyRoutesLocked(holderHost(holder))
}

// SetClock implements [faults.Target]. The fault's rate adds to the drift that the node's clock always has.
func (c *Cluster) SetClock(node int, state faults.ClockState) error {
	m := c.machines[node]
	m.clock.set(m.drift+state.Rate, state.Jump)
	return nil
}

// SetMember implements [faults.Target]. c.operator makes the change as an administrator would, and skips one
// that is unsafe, such as wiping a second disk before the first node has recovered.
func (c *Cluster) SetMember(node int, state faults.MemberState) error {
	name := nodeName(node)
	inBackground := func(do func(context.Context, string)) error {
		c.wg.Go(func() { do(context.Background(), name) })
		return nil
	}
	switch state {
	case faults.MemberLost:
		allowed := c.operator.LoseDisk(name)
		if allowed {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.machines[node].wipeLocked()
			c.recordEvent(c.machines[node], "wiped", "")
		}
		return nil
	case faults.MemberRemoved:
		return inBackground(c.operator.Remove)
	case faults.MemberDemoted:
		return inBackground(c.operator.Demote)
	case faults.MemberLeads:
		return inBackground(c.operator.Lead)
	default: // the fault has ended, so the node may become a voter again
		c.operator.Restore(name)
		return nil
	}
}

// SetDisk implements [faults.Target].
func (c *Cluster) SetDisk(node int, state faults.DiskState) error {
	m := c.machines[node]
	c.mu.Lock()
	defer c.mu.Unlock()
	m.disk = state
	m.applyDiskLocked()
	return nil
}
