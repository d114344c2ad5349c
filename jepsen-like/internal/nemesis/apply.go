package nemesis

import (
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// applyState changes the target, the cluster under test, from the faults in r.current to those in want, with a call for
// each difference. It continues after errors and returns all of them.
//
// The target's methods are named after signals: Stop pauses a process, Continue resumes it, and Terminate asks it to
// exit.
func (r *runner) applyState(want *targetState) error {
	// achieved becomes the next r.current. It equals want, except that it records which nodes really are paused: a node
	// that is down cannot be.
	achieved := *want
	achieved.paused = make([]bool, len(want.paused))

	errs := []error{r.applyPower(want)}
	for node := range want.links {
		r.applyLinks(want, node)
		change := nodeChange{target: r.target, node: node, actual: r.current.ofNode(node), want: want.ofNode(node)}
		change.apply()
		errs = append(errs, change.errs...)
		achieved.paused[node] = change.actual.paused
	}

	for holder := range want.pausedHolders {
		if err := r.applyHolder(want, holder); err != nil {
			errs = append(errs, err)
		}
	}
	r.current = &achieved
	return errors.Join(errs...)
}

// applyPower cuts the power of all nodes that lose it at once, so that none has time to sync what another has lost.
func (r *runner) applyPower(want *targetState) error {
	var nodes []int
	for node, powerless := range want.powerless {
		if powerless && !r.current.powerless[node] {
			nodes = append(nodes, node)
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	target, ok := r.target.(faults.PowerSwitch)
	if !ok {
		return errors.New("the target does not support power failures")
	}
	return target.CutPower(nodes)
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

// nodeChange moves one node to the state want.
type nodeChange struct {
	target faults.Target
	node   int
	actual nodeState // as before the change, except that paused follows each call
	want   nodeState
	errs   []error
}

func (c *nodeChange) apply() {
	if c.want.disk != c.actual.disk {
		c.noteError("change the disk of", c.target.SetDisk(c.node, c.want.disk))
	}
	if c.want.clock != c.actual.clock {
		c.setClock()
	}

	// A membership fault can wipe the disk. So it is applied before any start, and after any kill or SIGTERM.
	if c.want.process == running {
		c.applyMembership()
		c.bringUp()
		c.pauseIfWanted()
		c.resumeIfWanted()
	} else {
		c.bringDown()
		c.resumeIfWanted()
		c.applyMembership()
	}
}

// setClock updates the clock. The target jumps by Jump at every call, whereas a state's Jump is the sum of all active
// jump faults. So if that sum rises from 20 to 50 ms, setClock sends 30 ms. If it falls, the clock does not jump back.
func (c *nodeChange) setClock() {
	update := c.want.clock
	update.Jump = max(0, update.Jump-c.actual.clock.Jump)
	c.noteError("change the clock of", c.target.SetClock(c.node, update))
}

func (c *nodeChange) applyMembership() {
	if c.want.member != c.actual.member {
		c.noteError("change the membership of", c.target.SetMember(c.node, c.want.member))
	}
}

// bringUp starts the node if it may be down.
func (c *nodeChange) bringUp() {
	diskHeals := c.want.disk == faults.DiskHealthy && c.actual.disk != faults.DiskHealthy
	switch {
	case c.actual.process != running:
		c.replaceProcess()
	case diskHeals: // the fault may have made it exit
		c.noteError("start", c.target.Start(c.node))
	}
}

// replaceProcess starts a node that was killed or terminated. The old process may still exist, because a paused process
// cannot act on SIGTERM. If its pause is over, resuming it lets it exit. Otherwise, in a cluster of real processes,
// Start kills it after a timeout.
func (c *nodeChange) replaceProcess() {
	c.resumeIfWanted()
	c.noteError("start", c.target.Start(c.node))
	c.actual.paused = false // it is a new process
}

func (c *nodeChange) bringDown() {
	switch {
	case c.want.process == killed && c.actual.process != killed:
		c.noteError("kill", c.target.Kill(c.node))
	case c.want.process == terminated && c.actual.process == running:
		c.noteError("terminate", c.target.Terminate(c.node))
	}
}

func (c *nodeChange) pauseIfWanted() {
	if c.want.paused && !c.actual.paused {
		c.noteError("stop", c.target.Stop(c.node))
		c.actual.paused = true
	}
}

func (c *nodeChange) resumeIfWanted() {
	if !c.want.paused && c.actual.paused {
		c.noteError("continue", c.target.Continue(c.node))
		c.actual.paused = false
	}
}

func (c *nodeChange) noteError(action string, err error) {
	if err != nil {
		c.errs = append(c.errs, fmt.Errorf("%s %s: %w", action, nodeName(c.node), err))
	}
}
