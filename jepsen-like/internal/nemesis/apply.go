package nemesis

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// applyState moves the target to state ts. It continues after errors and returns all of them.
func (r *runner) applyState(ts *targetState) error {
	var errs []error
	noteError := func(what string, node int, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%s %s: %w", what, nodeName(node), err))
		}
	}
	for node := range ts.links {
		r.applyLinks(ts, node)
		if ts.disks[node] != r.current.disks[node] {
			noteError("change the disk of", node, r.target.SetDisk(node, ts.disks[node]))
		}
		if ts.clocks[node] != r.current.clocks[node] {
			noteError("change the clock of", node, r.target.SetClock(node, r.clockChange(ts, node)))
		}

		// The membership changes while the node is down: before it starts, or after it is stopped.
		goesDown := ts.ending[node] != runs
		if !goesDown && ts.members[node] != r.current.members[node] {
			noteError("change the membership of", node, r.target.SetMember(node, ts.members[node]))
		}
		r.applyProcess(ts, node, noteError)
		if goesDown && ts.members[node] != r.current.members[node] {
			noteError("change the membership of", node, r.target.SetMember(node, ts.members[node]))
		}
	}

	for holder := range ts.holders {
		if err := r.applyHolder(ts, holder); err != nil {
			errs = append(errs, err)
		}
	}
	r.current = ts
	return errors.Join(errs...)
}

func (r *runner) applyLinks(ts *targetState, from int) {
	for to := range ts.links {
		if ts.links[from][to] != r.current.links[from][to] {
			r.target.SetLink(from, to, ts.links[from][to])
		}
	}
	if ts.clients[from] != r.current.clients[from] {
		r.target.SetClientLink(from, ts.clients[from])
	}
}

// clockChange returns the update for a node's clock. Each jump is applied only once.
func (r *runner) clockChange(ts *targetState, node int) faults.ClockState {
	change := ts.clocks[node]
	change.Jump = max(0, change.Jump-r.current.clocks[node].Jump)
	return change
}

// applyProcess first kills, terminates or starts a node, and then pauses or resumes it, as far as ts differs
// from the current state. As with signals, to "stop" a node means to pause it.
func (r *runner) applyProcess(ts *targetState, node int, noteError func(string, int, error)) {
	was, want := r.current, ts
	paused := was.stopped[node]
	switch {
	case want.ending[node] == killed && was.ending[node] != killed:
		noteError("kill", node, r.target.Kill(node))
	case want.ending[node] == terminated && was.ending[node] == runs:
		noteError("terminate", node, r.target.Terminate(node))
	case want.ending[node] == runs && was.ending[node] != runs:
		if paused && !want.stopped[node] { // a paused node cannot handle SIGTERM
			noteError("continue", node, r.target.Continue(node))
		}
		noteError("start", node, r.target.Start(node))
		paused = false
	case want.disks[node] == faults.DiskHealthy && was.disks[node] != faults.DiskHealthy && want.ending[node] == runs:
		noteError("start", node, r.target.Start(node)) // the disk fault may have made it exit
	}

	switch {
	case want.ending[node] != runs && !paused:
		want.stopped[node] = false // an exited node cannot be paused
	case want.stopped[node] && !paused:
		noteError("stop", node, r.target.Stop(node))
	case !want.stopped[node] && paused:
		noteError("continue", node, r.target.Continue(node))
	}
}

func (r *runner) applyHolder(ts *targetState, holder int) error {
	switch {
	case ts.holders[holder] && !r.current.holders[holder]:
		if err := r.target.StopHolder(holder); err != nil {
			return fmt.Errorf("stop %s: %w", holderName(holder), err)
		}
	case !ts.holders[holder] && r.current.holders[holder]:
		if err := r.target.ContinueHolder(holder); err != nil {
			return fmt.Errorf("continue %s: %w", holderName(holder), err)
		}
	}
	return nil
}

func nodeName(node int) string     { return "n" + strconv.Itoa(node+1) }
func holderName(holder int) string { return "h" + strconv.Itoa(holder+1) }

// names returns the names of a step's targets.
func names(step Step, nodes []int, all int) []string {
	if step.Kind == PauseHolder {
		return []string{holderName(step.Holder)}
	}
	var names []string
	for _, node := range nodes {
		names = append(names, nodeName(node))
	}
	if len(nodes) == 0 {
		for node := range all {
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
