package nemesis_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// target records the calls it receives, and tracks the state that real processes would be in.
type target struct {
	nodes, holders int
	leader         int // -1 for none
	began          time.Time

	mu      sync.Mutex
	log     []string // the calls with their times, such as "1s kill 0"
	links   map[[2]int]faults.LinkState
	clients map[int]faults.LinkState
	down    map[int]bool
	stopped map[int]bool // paused nodes
	paused  map[int]bool // holders
	clocks  map[int]faults.ClockState
	jumped  time.Duration // the sum of all clock jumps
	disks   map[int]faults.DiskState
	members map[int]faults.MemberState
	reject  error // returned by Kill
}

func newTarget(nodes, holders int) *target {
	return &target{
		nodes:   nodes,
		holders: holders,
		leader:  -1,
		began:   time.Now(),
		links:   map[[2]int]faults.LinkState{},
		clients: map[int]faults.LinkState{},
		down:    map[int]bool{},
		stopped: map[int]bool{},
		paused:  map[int]bool{},
		clocks:  map[int]faults.ClockState{},
		disks:   map[int]faults.DiskState{},
		members: map[int]faults.MemberState{},
	}
}

// record logs a call, and runs f, its effect on the state, under the lock.
func (c *target) record(f func(), format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.log = append(c.log, fmt.Sprintf("%v ", time.Since(c.began))+fmt.Sprintf(format, args...))
	f()
}

func (c *target) Nodes() int                                 { return c.nodes }
func (c *target) Holders() int                               { return c.holders }
func (c *target) Leader(context.Context) (node int, ok bool) { return c.leader, c.leader >= 0 }

func (c *target) SetLink(from, to int, state faults.LinkState) {
	c.record(func() { c.links[[2]int{from, to}] = state }, "link %d %d %+v", from, to, state)
}

func (c *target) SetClientLink(node int, state faults.LinkState) {
	c.record(func() { c.clients[node] = state }, "client %d %+v", node, state)
}

func (c *target) Kill(node int) error {
	c.record(func() { c.down[node], c.stopped[node] = true, false }, "kill %d", node)
	return c.reject
}

func (c *target) Start(node int) error {
	c.mu.Lock()
	down := c.down[node]
	c.mu.Unlock()
	if down {
		c.record(func() { c.down[node] = false }, "start %d", node)
	}
	return nil
}

// Terminate has no effect on a paused node, which cannot handle the signal.
func (c *target) Terminate(node int) error {
	c.record(func() { c.down[node] = !c.stopped[node] }, "terminate %d", node)
	return nil
}

// Stop has no effect on a node that is down.
func (c *target) Stop(node int) error {
	c.record(func() { c.stopped[node] = !c.down[node] }, "stop %d", node)
	return nil
}

func (c *target) Continue(node int) error {
	c.record(func() { c.stopped[node] = false }, "continue %d", node)
	return nil
}

func (c *target) StopHolder(h int) error {
	c.record(func() { c.paused[h] = true }, "stop holder %d", h)
	return nil
}

func (c *target) ContinueHolder(h int) error {
	c.record(func() { c.paused[h] = false }, "continue holder %d", h)
	return nil
}

func (c *target) SetClock(node int, clock faults.ClockState) error {
	c.record(func() { c.clocks[node] = faults.ClockState{Rate: clock.Rate}; c.jumped += clock.Jump }, "clock %d %+v",
		node, clock)
	return nil
}

func (c *target) SetMember(node int, member faults.MemberState) error {
	c.record(func() { c.members[node] = member }, "member %d %q", node, member)
	return nil
}

func (c *target) SetDisk(node int, disk faults.DiskState) error {
	c.record(func() {
		c.disks[node] = disk
		if disk == faults.DiskFailing || disk == faults.DiskDeadly {
			c.down[node] = true
		}
	}, "disk %d %q", node, disk)
	return nil
}

// checkHealed fails the test if any fault is still active.
func (c *target) checkHealed(t *testing.T) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	for link, state := range c.links {
		if state != (faults.LinkState{}) {
			t.Errorf("link %v = %+v, want it healed", link, state)
		}
	}
	for node := range c.nodes {
		runs := !c.down[node] && !c.stopped[node]
		reachable := c.clients[node] == (faults.LinkState{})
		hardwareWorks := c.clocks[node] == (faults.ClockState{}) && c.disks[node] == faults.DiskHealthy
		if !runs || !reachable || !hardwareWorks {
			t.Errorf("node %d is not healed: client %+v, down %v, stopped %v, clock %+v, disk %q",
				node, c.clients[node], c.down[node], c.stopped[node], c.clocks[node], c.disks[node])
		}
	}
	for h, paused := range c.paused {
		if paused {
			t.Errorf("holder %d is left stopped", h)
		}
	}
}

var errRejected = errors.New("rejected")
