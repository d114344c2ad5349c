package nemesis

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// This file injects and heals faults. The runner (run.go) computes the state that the target, the cluster
// under test, should have under the faults that are active now. applyState compares that with r.current, the
// state that it applied last, and calls the target for each difference.

// applyState moves the target to the state want. It continues after errors and returns all of them.
func (r *runner) applyState(want *targetState) error {
	var errs []error
	noteError := func(what string, node int, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%s %s: %w", what, nodeName(node), err))
		}
	}
	for node := range want.links {
		r.applyLinks(want, node)
		if want.disks[node] != r.current.disks[node] {
			noteError("change the disk of", node, r.target.SetDisk(node, want.disks[node]))
		}
		if want.clocks[node] != r.current.clocks[node] {
			noteError("change the clock of", node, r.target.SetClock(node, r.clockChange(want, node)))
		}

		// A membership fault can wipe the disk, which requires the node to be down. So the membership changes
		// before a node is started, but after it is killed.
		goesDown := want.process[node] != running
		if !goesDown && want.members[node] != r.current.members[node] {
			noteError("change the membership of", node, r.target.SetMember(node, want.members[node]))
		}
		r.applyProcess(want, node, noteError)
		if goesDown && want.members[node] != r.current.members[node] {
			noteError("change the membership of", node, r.target.SetMember(node, want.members[node]))
		}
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

// clockChange returns the update for a node's clock. A state's Jump is the sum of the active jump faults, but
// the target jumps again at every update. So the update has only the part that is new. When a jump fault
// ends, the clock does not jump back.
func (r *runner) clockChange(want *targetState, node int) faults.ClockState {
	change := want.clocks[node]
	change.Jump = max(0, change.Jump-r.current.clocks[node].Jump)
	return change
}

// applyProcess first kills, terminates or starts a node, and then pauses or resumes it, as far as want differs
// from the current state. As with signals, to "stop" a node means to pause it.
func (r *runner) applyProcess(want *targetState, node int, noteError func(string, int, error)) {
	was := r.current
	paused := was.paused[node]
	diskHeals := want.disks[node] == faults.DiskHealthy && was.disks[node] != faults.DiskHealthy
	switch {
	case want.process[node] == killed && was.process[node] != killed:
		noteError("kill", node, r.target.Kill(node))
	case want.process[node] == terminated && was.process[node] == running:
		noteError("terminate", node, r.target.Terminate(node))
	case want.process[node] == running && was.process[node] != running:
		// If the old process got SIGTERM while it was paused, it must resume before it can exit.
		if paused && !want.paused[node] {
			noteError("continue", node, r.target.Continue(node))
		}
		noteError("start", node, r.target.Start(node))
		paused = false // the new process is not paused
	case diskHeals && want.process[node] == running:
		noteError("start", node, r.target.Start(node)) // the disk fault may have made it exit
	}

	switch {
	case want.process[node] != running && !paused:
		// A node that is down cannot be paused. want becomes r.current, so note that the pause was not
		// applied. If the pause outlasts the downtime, it is applied after the start.
		want.paused[node] = false
	case want.paused[node] && !paused:
		noteError("stop", node, r.target.Stop(node))
	case !want.paused[node] && paused:
		noteError("continue", node, r.target.Continue(node))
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

func nodeName(node int) string     { return "n" + strconv.Itoa(node+1) }
func holderName(holder int) string { return "h" + strconv.Itoa(holder+1) }

// targetNames returns the names of what a step affects, for the history. An empty nodes means all nodes.
func targetNames(step Step, nodes []int, nodeCount int) []string {
	if step.Kind == PauseHolder {
		return []string{holderName(step.Holder)}
	}
	var names []string
	for _, node := range nodes {
		names = append(names, nodeName(node))
	}
	if len(nodes) == 0 {
		for node := range nodeCount {
			names = append(names, nodeName(node))
		}
	}
	return names
}

// detail formats a step's parameters, other than its kind and targets.
func detail(step Step) string {
	var parts []string
	for _, p := range []struct {
		set    bool
		format string
		value  any
	}{
		{step.Every > 0, "every %v", step.Every},
		{step.Link.Delay > 0, "delay %v", step.Link.Delay},
		{step.Link.Jitter > 0, "jitter %v", step.Link.Jitter},
		{step.Link.BytesPerSecond > 0, "%d bytes/s", step.Link.BytesPerSecond},
		{step.Link.ResetEvery > 0, "reset every %v", step.Link.ResetEvery},
		{step.Link.MTU > 0, "MTU %d bytes", step.Link.MTU},
		{step.Clock.Rate != 0, "drift %+.3g%%", 100 * step.Clock.Rate},
		{step.Clock.Jump > 0, "jump %v", step.Clock.Jump},
		{step.Disk.Delay() > 0, "write delay %v", step.Disk.Delay()},
	} {
		if p.set {
			parts = append(parts, fmt.Sprintf(p.format, p.value))
		}
	}
	return strings.Join(parts, ", ")
}
