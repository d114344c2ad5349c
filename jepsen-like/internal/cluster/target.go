package cluster

import (
	"errors"
	"fmt"
	"sync"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// This file has the methods through which a schedule injects process, clock and disk faults. As with signals,
// to "stop" a node means to pause it.

// Nodes implements [faults.Target].
func (c *Cluster) Nodes() int { return len(c.members) }

// Kill implements [faults.Target].
func (c *Cluster) Kill(node int) error { return c.withMember("kill", node, (*member).kill) }

// CutPower implements [faults.PowerSwitch].
func (c *Cluster) CutPower(nodes []int) error {
	if !c.cfg.PowerCuts {
		return errors.New("the cluster was opened without PowerCuts")
	}
	errs := make([]error, len(nodes))
	var cuts sync.WaitGroup
	for i, node := range nodes {
		cuts.Go(func() {
			errs[i] = c.withMember("cut the power of", node, func(m *member) error {
				if err := m.kill(); err != nil {
					return err
				}
				return m.volume.loseUnsynced()
			})
		})
	}
	cuts.Wait()
	return errors.Join(errs...)
}

// Start implements [faults.Target].
func (c *Cluster) Start(node int) error { return c.withMember("start", node, (*member).start) }

// Terminate implements [faults.Target]. It does not wait for the node to exit.
func (c *Cluster) Terminate(node int) error {
	return c.withMember("terminate", node, (*member).terminate)
}

// Stop implements [faults.Target].
func (c *Cluster) Stop(node int) error {
	return c.withMember("stop", node, func(m *member) error {
		p := m.running()
		if p == nil || p.paused {
			return nil
		}
		if err := PID(p.PID()).Stop(); err != nil {
			return err
		}
		p.paused = true
		c.recordEvent(m, "stopped", "")
		return nil
	})
}

// Continue implements [faults.Target].
func (c *Cluster) Continue(node int) error {
	return c.withMember("continue", node, func(m *member) error {
		p := m.running()
		if p == nil || !p.paused {
			return nil
		}
		if err := PID(p.PID()).Continue(); err != nil {
			return err
		}
		p.paused = false
		c.recordEvent(m, "continued", "")
		return nil
	})
}

// SetClock implements [faults.Target]. A rate persists across restarts; a jump does not.
func (c *Cluster) SetClock(node int, clock faults.ClockState) error {
	return c.withMember("set the clock of", node, func(m *member) error { return m.setClock(clock) })
}

// SetDisk implements [faults.Target]. The state outlives a restart of the node.
func (c *Cluster) SetDisk(node int, disk faults.DiskState) error {
	return c.withMember("change the disk of", node, func(m *member) error { return m.setDisk(disk) })
}

// withMember calls do for a node, and adds the action what and the node's name to its error.
func (c *Cluster) withMember(what string, node int, do func(*member) error) error {
	m := c.members[node]
	if err := do(m); err != nil {
		return fmt.Errorf("%s %s: %w", what, m.id, err)
	}
	return nil
}

// PID is a process ID.
type PID int

// Holders implements [faults.Target]: a cluster alone has none.
func (c *Cluster) Holders() int { return 0 }

// StopHolder implements [faults.Target].
func (c *Cluster) StopHolder(int) error { return errNoHolder }

// ContinueHolder implements [faults.Target].
func (c *Cluster) ContinueHolder(int) error { return errNoHolder }

var errNoHolder = errors.New("no such holder")
