package nemesis

import (
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// applyState moves the target from r.current to want, with a call for each difference. It continues after
// errors and returns all of them.
func (r *runner) applyState(want *targetState) error {
	var errs []error
	for node := range want.links {
		r.applyLinks(want, node)
		change := nodeChange{target: r.target, node: node, was: r.current.ofNode(node), want: want.ofNode(node)}
		change.apply()
		errs = append(errs, change.errs...)
		// A node that is down cannot be paused. Record what was achieved, so that it is paused after its start.
		want.paused[node] = change.isPaused
	}

	for holder := range want.pausedHolders {
		if err := r.applyHolder(want, holder); err != nil {
			errs = append(errs, err)
		}
	}
	r.current = want
	return errors.Join(errs...)
}

// applyLinks updates the links from one node to its peers, and those between that node and the clients.
func (r *runner) applyLinks(want *targetState, from int) {
	for to := range want.links {
		if want.links[from][to] != r.current.links[from][to] {
			r.target.SetLink(from, to, want.links[from][to])
		}
	}
	if want.clients[from] != r.current.clients[from] {
		r.target.SetClientLink(from, want.clients[from])
	}
}

func (r *runner) applyHolder(want *targetState, holder int) error {
	switch {
	case want.pausedHolders[holder] && !r.current.pausedHolders[holder]:
		if err := r.target.StopHolder(holder); err != nil {
			return fmt.Errorf("stop %s: %w", holderName(holder), err)
		}
	case !want.pausedHolders[holder] && r.current.pausedHolders[holder]:
		if err := r.target.ContinueHolder(holder); err != nil {
			return fmt.Errorf("continue %s: %w", holderName(holder), err)
		}
	}
	return nil
}

// nodeState is one node's part of a [targetState], without its links.
type nodeState struct {
	process processState
	paused  bool
	clock   faults.ClockState
	disk    faults.DiskState
	member  faults.MemberState
}

func (ts *targetState) ofNode(node int) nodeState {
	return nodeState{ts.process[node], ts.paused[node], ts.clocks[node], ts.disks[node], ts.members[node]}
}

// nodeChange moves one node from the state was to the state want.
type nodeChange struct {
	target    faults.Target
	node      int
	was, want nodeState

	isPaused bool // after the calls so far
	errs     []error
}

func (c *nodeChange) apply() {
	c.isPaused = c.was.paused
	if c.want.disk != c.was.disk {
		c.noteError("change the disk of", c.target.SetDisk(c.node, c.want.disk))
	}
	if c.want.clock != c.was.clock {
		c.setClock()
	}

	// A membership fault can wipe the disk, so it is applied while the node is down.
	if c.want.process == running {
		c.applyMembership()
		c.bringUp()
	} else {
		c.bringDown()
		c.applyMembership()
	}
}

// setClock updates the clock. A state's Jump is the sum of the active jump faults, but the target jumps again at
// every update. So it sends only the part that is new. When a jump fault ends, the clock does not jump back.
func (c *nodeChange) setClock() {
	update := c.want.clock
	update.Jump = max(0, update.Jump-c.was.clock.Jump)
	c.noteError("change the clock of", c.target.SetClock(c.node, update))
}

func (c *nodeChange) applyMembership() {
	if c.want.member != c.was.member {
		c.noteError("change the membership of", c.target.SetMember(c.node, c.want.member))
	}
}

// bringUp starts the node if it may be down, and then pauses or resumes it.
func (c *nodeChange) bringUp() {
	diskHeals := c.want.disk == faults.DiskHealthy && c.was.disk != faults.DiskHealthy
	switch {
	case c.was.process != running:
		c.resumeIfWanted() // a process that got SIGTERM while it was paused must resume before it can exit
		c.noteError("start", c.target.Start(c.node))
		c.isPaused = false // it is a new process
	case diskHeals: // the fault may have made it exit
		c.noteError("start", c.target.Start(c.node))
	}
	c.pauseIfWanted()
	c.resumeIfWanted()
}

func (c *nodeChange) bringDown() {
	switch {
	case c.want.process == killed && c.was.process != killed:
		c.noteError("kill", c.target.Kill(c.node))
	case c.want.process == terminated && c.was.process == running:
		c.noteError("terminate", c.target.Terminate(c.node))
	}
	c.resumeIfWanted()
}

func (c *nodeChange) pauseIfWanted() {
	if c.want.paused && !c.isPaused {
		c.noteError("stop", c.target.Stop(c.node)) // as in SIGSTOP
		c.isPaused = true
	}
}

func (c *nodeChange) resumeIfWanted() {
	if !c.want.paused && c.isPaused {
		c.noteError("continue", c.target.Continue(c.node))
		c.isPaused = false
	}
}

func (c *nodeChange) noteError(action string, err error) {
	if err != nil {
		c.errs = append(c.errs, fmt.Errorf("%s %s: %w", action, nodeName(c.node), err))
	}
}
