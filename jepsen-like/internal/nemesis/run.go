package nemesis

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// This file executes a schedule. A schedule consists of phases: a time with faults, and then a time for recovery. Each
// planned fault is a step. Whenever a step starts or ends, the runner computes the combined effect of the active steps
// (effect.go), and applies it to the target, the cluster under test (apply.go).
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
	// Prolong lets the caller extend the current faults: the schedule is suspended until it returns. While a
	// fault is in effect, it is called just after each change of the faults, and again just before the next.
	Prolong func()
	// Healed is called after each phase's faults have healed, even if Run is canceled. Its context
	// is never canceled. The next phase waits for it, so that recovery is measured without faults.
	Healed func(ctx context.Context, healedAt time.Duration)
}

// leaderTimeout limits the leader lookup at the start of a step.
const leaderTimeout = time.Second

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

// fault is a step that has started and not ended.
type fault struct {
	step   Step
	nodes  []int // step.Nodes, with the actual leader if the step asks for it
	record history.Fault
}

// isInEffect reports whether the fault is switched on at now. A periodic fault is on for step.Every, off for as long,
// and so on. Any other fault is always on.
func (f *fault) isInEffect(now time.Duration) bool {
	if f.step.Every <= 0 {
		return true
	}
	toggles := (now - f.step.At) / f.step.Every
	return toggles%2 == 0
}

// nextChange returns when the fault toggles or ends.
func (f *fault) nextChange(now time.Duration) time.Duration {
	if f.step.Every <= 0 {
		return f.step.End()
	}
	toggles := (now - f.step.At) / f.step.Every
	return min(f.step.End(), f.step.At+(toggles+1)*f.step.Every)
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
		for len(upcoming) > 0 && upcoming[0].At <= now {
			r.activateStep(ctx, upcoming[0])
			upcoming = upcoming[1:]
		}
		if err := r.applyActiveFaults(now); err != nil {
			return err
		}
		if now >= phase.Heal {
			return nil
		}

		nextChange := phase.Heal
		if len(upcoming) > 0 {
			nextChange = min(nextChange, upcoming[0].At)
		}
		for _, f := range r.active {
			nextChange = min(nextChange, f.nextChange(now))
		}
		// The caller may prolong the current faults at both ends of the wait. Both calls pass now, because the target
		// keeps the state that was applied then.
		r.callProlongHook(now)
		r.sleepUntil(ctx, nextChange)
		r.callProlongHook(now)
	}
	return nil
}

// callProlongHook calls the Prolong hook if a fault is in effect, and delays the schedule by the time that it takes.
func (r *runner) callProlongHook(appliedAt time.Duration) {
	if r.hooks.Prolong != nil && slices.ContainsFunc(r.active, func(f *fault) bool { return f.isInEffect(appliedAt) }) {
		from := r.hooks.Now()
		r.hooks.Prolong()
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

// applyActiveFaults ends the faults whose time is over, and applies the others.
func (r *runner) applyActiveFaults(now time.Duration) error {
	var active, ended []*fault
	for _, f := range r.active {
		if now >= f.step.End() {
			ended = append(ended, f)
		} else {
			active = append(active, f)
		}
	}
	r.active = active

	if err := r.applyState(r.wantedState(now)); err != nil {
		return err
	}
	r.reportFaults(ended)
	return nil
}

// wantedState returns the combined effect of the active faults.
func (r *runner) wantedState(now time.Duration) *targetState {
	ts := newTargetState(r.target.Nodes(), r.target.Holders())
	for _, f := range r.active {
		if f.isInEffect(now) {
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

// sleepUntil sleeps until a schedule time, or until ctx is done.
func (r *runner) sleepUntil(ctx context.Context, until time.Duration) {
	timer := time.NewTimer(until - r.scheduleTime())
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
