package sim

import (
	"context"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// Nodes implements [faults.Target].
func (c *Cluster) Nodes() int { return len(c.machines) }

// Holders implements [faults.Target].
func (c *Cluster) Holders() int { return len(c.holders) }

// Leader implements [faults.Target] by inspecting the processes.
func (c *Cluster) Leader(context.Context) (int, bool) {
	best := 0
	newest := 0.0
	found := false
	for i, m := range c.machines {
		proc := m.running()
		if proc == nil {
			continue
		}
		if term, leads := proc.leading(); leads && term >= newest {
			best = i
			newest = term
			found = true
		}
	}
	return best, found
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
	for i := range 1 + len(c.holders) {
		for _, r := range both(host(node), clientHost(i)) {
			c.links[r] = state
			c.applyRouteLocked(r)
		}
	}
}

func both(a, b host) []route { return []route{{a, b}, {b, a}} }

// applyRouteLocked applies a route's fault. The route is partitioned while either host is paused.
func (c *Cluster) applyRouteLocked(r route) {
	state := c.links[r]
	state.Cut = state.Cut || c.pausedLocked(r.from) || c.pausedLocked(r.to)
	c.network.set(r, state)
}

func (c *Cluster) pausedLocked(h host) bool {
	switch {
	case h >= 0:
		return c.machines[h].stopped
	case h == outside:
		return false
	default:
		return c.holders[holderOf(h)].stopped()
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

func (c *Cluster) setPausedLocked(m *nodeHost, paused bool) {
	m.stopped = paused
	m.applyDiskLocked()
	c.applyRoutesLocked(m.host)
}

// applyRoutesLocked applies the state of all routes to and from h.
func (c *Cluster) applyRoutesLocked(h host) {
	for i := range c.machines {
		if host(i) != h {
			for _, r := range both(h, host(i)) {
				c.applyRouteLocked(r)
			}
		}
	}
	for i := range 1 + len(c.holders) {
		for _, r := range both(h, clientHost(i)) {
			if h >= 0 {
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
	c.applyRoutesLocked(clientHost(1 + holder))
}

// SetClock implements [faults.Target].
func (c *Cluster) SetClock(node int, state faults.ClockState) error {
	m := c.machines[node]
	m.clock.set(m.drift+state.Rate, state.Jump)
	return nil
}

// SetMember implements [faults.Target].
func (c *Cluster) SetMember(node int, state faults.MemberState) error {
	name := nodeName(node)
	change := func(do func(context.Context, string)) error {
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
			c.event(c.machines[node], "wiped", "")
		}
		return nil
	case faults.MemberRemoved:
		return change(c.operator.Remove)
	case faults.MemberDemoted:
		return change(c.operator.Demote)
	case faults.MemberLeads:
		return change(c.operator.Lead)
	default:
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
