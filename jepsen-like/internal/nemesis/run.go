package nemesis

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// This file executes a schedule. Whenever a step starts or ends, the runner computes the combined effect of
// the active steps (effect.go), and moves the target, the cluster under test, to that state (apply.go).
//
// It uses two kinds of time. Harness time is the clock of the calling test, [Hooks.Now], and goes into the
// history. Schedule time is what steps and phases refer to. It starts at 0, and falls behind when a hook
// delays the run.

// Hooks holds the callbacks of [Run]. Only Now is required. All except Healed run on Run's
// goroutine.
type Hooks struct {
	// Now is the harness clock. It must advance at the rate of package time.
	Now func() time.Duration
	// Fault is called when a fault ends.
	Fault func(history.Fault)
	// Active is called whenever the set of active faults changes.
	Active func([]history.Fault)
	// Hold lets the caller prolong the current faults: the schedule is suspended until it returns. While a
	// fault is in effect, it is called just after each change of the faults, and again just before the next.
	Hold func()
	// Healed is called after each phase's faults have healed, even if Run is canceled. Its context
	// is never canceled. The next phase waits for it, so that recovery is measured without faults.
	Healed func(ctx context.Context, healedAt time.Duration)
}

const (
	// leaderTimeout limits the leader lookup at the start of a step.
	leaderTimeout = time.Second
	// restartInterval is how often exited nodes are restarted during recovery. A fault can make a node
	// exit after it has healed.
	restartInterval = 500 * time.Millisecond
)

// Run applies a schedule to a target. If ctx is canceled, it measures recovery and returns early.
//
// Before it returns, even with an error, Run heals links, clocks and disks, resumes paused
// processes and restarts exited nodes. An error means that a fault could not be injected or healed,
// not that the target misbehaved.
func Run(ctx context.Context, s Schedule, target faults.Target, hooks Hooks) (err error) {
	if s.Nodes != target.Nodes() || s.Holders > target.Holders() {
		return fmt.Errorf("schedule requires %d nodes and %d holders, but the target has %d and %d",
			s.Nodes, s.Holders, target.Nodes(), target.Holders())
	}
	r := &runner{
		schedule: s,
		target:   target,
		hooks:    hooks,
		origin:   hooks.Now(),
		current:  newTargetState(target.Nodes(), target.Holders()),
	}
	defer func() { err = errors.Join(err, r.heal()) }()

	for _, phase := range s.Phases {
		if err := r.faultPhase(ctx, phase); err != nil {
			return err
		}
		if err := r.heal(); err != nil {
			return err
		}
		if err := r.recoveryPhase(ctx, phase); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
	}
	return nil
}

// runner executes a schedule.
type runner struct {
	schedule Schedule
	target   faults.Target
	hooks    Hooks
	// origin is the harness time of schedule time 0. Adding to it postpones the rest of the schedule.
	origin  time.Duration
	current *targetState // last applied state
	active  []*fault
}

// fault is an active step.
type fault struct {
	step   Step
	nodes  []int // step.Nodes, with the actual leader if the step asks for it
	on     bool  // false in the off half of a periodic fault
	record history.Fault
}

func (r *runner) scheduleTime() time.Duration { return r.hooks.Now() - r.origin }

// faultPhase runs a phase's steps until phase.Heal. Each round of its loop starts the steps that are due,
// updates the target, and sleeps until the next step starts, toggles or ends.
func (r *runner) faultPhase(ctx context.Context, phase Phase) error {
	var upcoming []Step // the steps that have not started, earliest first
	for _, step := range r.schedule.Steps {
		if step.At >= phase.From && step.At < phase.Heal {
			step.For = min(step.For, phase.Heal-step.At)
			upcoming = append(upcoming, step)
		}
	}

	for ctx.Err() == nil {
		now := r.scheduleTime()
		nextChange := phase.Heal
		for len(upcoming) > 0 && upcoming[0].At <= now {
			r.activateStep(ctx, upcoming[0])
			upcoming = upcoming[1:]
		}
		if len(upcoming) > 0 {
			nextChange = min(nextChange, upcoming[0].At)
		}
		nextChange, err := r.applyActiveFaults(now, nextChange)
		if err != nil {
			return err
		}
		if now >= phase.Heal {
			return nil
		}
		r.callHoldHook()
		r.sleepUntil(ctx, nextChange)
		r.callHoldHook()
	}
	return nil
}

// callHoldHook calls the Hold hook if a fault is in effect, and delays the schedule by the time that it takes.
func (r *runner) callHoldHook() {
	if r.hooks.Hold != nil && slices.ContainsFunc(r.active, func(f *fault) bool { return f.on }) {
		from := r.hooks.Now()
		r.hooks.Hold()
		r.origin += r.hooks.Now() - from
	}
}

// activateStep adds a step to the active faults. The next call of applyActiveFaults injects it.
func (r *runner) activateStep(ctx context.Context, step Step) {
	nodes := slices.Clone(step.Nodes)
	if step.Leader {
		ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
		if leader, ok := r.target.Leader(ctx); ok {
			putFirst(nodes, leader)
		}
		cancel()
	}
	record := history.Fault{
		Kind:    string(step.Kind),
		Targets: targetNames(step, nodes, r.schedule.Nodes),
		Detail:  detail(step),
		From:    r.hooks.Now(),
	}
	r.active = append(r.active, &fault{step: step, nodes: nodes, record: record})
}

// putFirst makes leader the first of nodes, which is a step's main target. If leader is already in the list,
// the two swap places, so that no node appears twice. With leader 2, [0 1] becomes [2 1], and [0 2] becomes [2 0].
func putFirst(nodes []int, leader int) {
	if i := slices.Index(nodes, leader); i > 0 {
		nodes[i] = nodes[0]
	}
	nodes[0] = leader
}

// applyActiveFaults applies the faults that are active at now, and ends the others. It returns the time of
// their next change, or limit if that is earlier.
func (r *runner) applyActiveFaults(now, limit time.Duration) (nextChange time.Duration, err error) {
	nextChange = limit
	var active, ended []*fault
	for _, f := range r.active {
		if now >= f.step.End() {
			ended = append(ended, f)
			continue
		}
		active = append(active, f)
		nextChange = min(nextChange, f.step.End())
		f.on = true
		if every := f.step.Every; every > 0 {
			// A periodic fault is on for one interval, off for the next, and so on.
			toggles := (now - f.step.At) / every
			f.on = toggles%2 == 0
			nextChange = min(nextChange, f.step.At+(toggles+1)*every)
		}
	}
	r.active = active

	if err := r.applyState(r.wantedState()); err != nil {
		return 0, err
	}
	r.reportFaults(ended)
	return nextChange, nil
}

// wantedState returns the combined effect of the active faults.
func (r *runner) wantedState() *targetState {
	ts := newTargetState(r.target.Nodes(), r.target.Holders())
	for _, f := range r.active {
		if f.on {
			ts.add(f.step, f.nodes)
		}
	}
	return ts
}

// reportFaults calls the Fault and Active hooks.
func (r *runner) reportFaults(ended []*fault) {
	for _, f := range ended {
		f.record.Until = r.hooks.Now()
		if r.hooks.Fault != nil {
			r.hooks.Fault(f.record)
		}
	}
	if r.hooks.Active == nil {
		return
	}
	var active []history.Fault
	for _, f := range r.active {
		active = append(active, f.record)
	}
	r.hooks.Active(active)
}

// heal ends all faults and restarts exited nodes.
func (r *runner) heal() error {
	ended := r.active
	r.active = nil
	applyErr := r.applyState(r.wantedState())
	restartErr := r.restartNodes()
	r.reportFaults(ended)
	return errors.Join(applyErr, restartErr)
}

// restartNodes starts the nodes that have exited. Start does nothing to a running node.
func (r *runner) restartNodes() error {
	var err error
	for node := range r.target.Nodes() {
		err = errors.Join(err, r.target.Start(node))
	}
	return err
}

// recoveryPhase runs the Healed hook, and restarts nodes that exit meanwhile. It always waits for the hook to
// return. Unless ctx is canceled, it also waits for the end of the phase.
func (r *runner) recoveryPhase(ctx context.Context, phase Phase) error {
	healedAt := r.hooks.Now()
	hookDone := make(chan struct{})
	var measuring sync.WaitGroup
	measuring.Go(func() {
		defer close(hookDone)
		if r.hooks.Healed != nil {
			r.hooks.Healed(context.WithoutCancel(ctx), healedAt)
		}
	})
	defer measuring.Wait()

	phaseContinues := func() bool { return ctx.Err() == nil && r.scheduleTime() < phase.Until }
	for !isClosed(hookDone) || phaseContinues() {
		r.sleepBetweenRestarts(ctx, hookDone)
		if err := r.restartNodes(); err != nil {
			return err
		}
	}

	// If the recovery took longer than planned, postpone the next phase, so that it keeps its full length.
	overrun := max(0, r.scheduleTime()-phase.Until)
	r.origin += overrun
	return nil
}

// sleepBetweenRestarts sleeps for restartInterval. A canceled ctx cuts the sleep short only after hookDone is
// closed, because the caller's loop goes on until then, and would spin.
func (r *runner) sleepBetweenRestarts(ctx context.Context, hookDone <-chan struct{}) {
	timer := time.NewTimer(restartInterval)
	defer timer.Stop()
	select {
	case <-timer.C:
		return
	case <-hookDone:
	}
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// sleepUntil sleeps until a schedule time, or until ctx is done.
func (r *runner) sleepUntil(ctx context.Context, until time.Duration) {
	timer := time.NewTimer(until - r.scheduleTime())
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
