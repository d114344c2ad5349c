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

// Hooks holds the callbacks of [Run]. Only Now is required. All except Healed run on Run's
// goroutine.
type Hooks struct {
	// Now is the harness clock. It must advance at the rate of package time.
	Now func() time.Duration
	// Fault is called when a fault ends.
	Fault func(history.Fault)
	// Active is called whenever the set of active faults changes.
	Active func([]history.Fault)
	// Hold is called at the start and at the end of each period in which faults are active and do not
	// change. The schedule is suspended until it returns.
	Hold func()
	// Healed is called after each phase's faults have healed, even if Run is canceled. Its context
	// is never canceled. The next phase waits for it, so that recovery is measured without faults.
	Healed func(ctx context.Context, healed time.Duration)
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
		begun:    hooks.Now(),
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
	// begun is the harness time of schedule time 0. A hold, or a phase that overruns, shifts it.
	begun   time.Duration
	current *targetState // last applied state
	active  []*fault
}

// fault is an active step.
type fault struct {
	step   Step
	nodes  []int // resolved targets
	on     bool  // false in the off half of a periodic fault
	record history.Fault
}

func (r *runner) elapsed() time.Duration { return r.hooks.Now() - r.begun }

// faultPhase runs a phase's steps until phase.Heal.
func (r *runner) faultPhase(ctx context.Context, phase Phase) error {
	var waiting []Step
	for _, step := range r.schedule.Steps {
		if step.At >= phase.From && step.At < phase.Heal {
			step.For = min(step.For, phase.Heal-step.At)
			waiting = append(waiting, step)
		}
	}

	for ctx.Err() == nil {
		now := r.elapsed()
		next := phase.Heal
		for len(waiting) > 0 && waiting[0].At <= now {
			r.begin(ctx, waiting[0])
			waiting = waiting[1:]
		}
		if len(waiting) > 0 {
			next = min(next, waiting[0].At)
		}
		next, err := r.advance(now, next)
		if err != nil {
			return err
		}
		if now >= phase.Heal {
			return nil
		}
		r.hold()
		r.wait(ctx, next)
		r.hold()
	}
	return nil
}

// hold calls the Hold hook if a fault is in effect, and delays the schedule by the time that it takes.
func (r *runner) hold() {
	if r.hooks.Hold != nil && slices.ContainsFunc(r.active, func(f *fault) bool { return f.on }) {
		from := r.hooks.Now()
		r.hooks.Hold()
		r.begun += r.hooks.Now() - from
	}
}

// begin makes a step active.
func (r *runner) begin(ctx context.Context, step Step) {
	nodes := slices.Clone(step.Nodes)
	if step.Leader {
		ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
		if leader, ok := r.target.Leader(ctx); ok {
			if i := slices.Index(nodes, leader); i > 0 {
				nodes[i] = nodes[0]
			}
			nodes[0] = leader
		}
		cancel()
	}
	record := history.Fault{
		Kind:    string(step.Kind),
		Targets: names(step, nodes, r.schedule.Nodes),
		Detail:  detail(step),
		From:    r.hooks.Now(),
	}
	r.active = append(r.active, &fault{step: step, nodes: nodes, record: record})
}

// advance applies the faults that are active at now, and ends the others. It returns the time of
// their next change, or limit if that is earlier.
func (r *runner) advance(now, limit time.Duration) (next time.Duration, err error) {
	next = limit
	var active, ended []*fault
	for _, f := range r.active {
		if now >= f.step.End() {
			ended = append(ended, f)
			continue
		}
		active = append(active, f)
		next = min(next, f.step.End())
		f.on = true
		if every := f.step.Every; every > 0 {
			toggles := (now - f.step.At) / every
			f.on = toggles%2 == 0
			next = min(next, f.step.At+(toggles+1)*every)
		}
	}
	r.active = active

	if err := r.applyState(r.wanted()); err != nil {
		return 0, err
	}
	r.reportFaults(ended)
	return next, nil
}

// wanted returns the combined effect of the active faults.
func (r *runner) wanted() *targetState {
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
	applyErr := r.applyState(r.wanted())
	restartErr := r.restartNodes()
	r.reportFaults(ended)
	return errors.Join(applyErr, restartErr)
}

func (r *runner) restartNodes() error {
	var err error
	for node := range r.target.Nodes() {
		err = errors.Join(err, r.target.Start(node))
	}
	return err
}

// recoveryPhase waits for the end of the phase and the Healed hook, restarting nodes that exit.
func (r *runner) recoveryPhase(ctx context.Context, phase Phase) error {
	healed := r.hooks.Now()
	done := make(chan struct{})
	var measuring sync.WaitGroup
	measuring.Go(func() {
		defer close(done)
		if r.hooks.Healed != nil {
			r.hooks.Healed(context.WithoutCancel(ctx), healed)
		}
	})
	defer measuring.Wait()
	for !closed(done) || ctx.Err() == nil && r.elapsed() < phase.Until {
		r.pause(ctx, done)
		if err := r.restartNodes(); err != nil {
			return err
		}
	}
	r.begun += max(0, r.elapsed()-phase.Until)
	return nil
}

// pause sleeps for restartInterval. It returns early once measured is closed and ctx is done.
func (r *runner) pause(ctx context.Context, measured <-chan struct{}) {
	timer := time.NewTimer(restartInterval)
	defer timer.Stop()
	select {
	case <-timer.C:
		return
	case <-measured:
	}
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// wait sleeps until a schedule time, or until ctx is done.
func (r *runner) wait(ctx context.Context, until time.Duration) {
	timer := time.NewTimer(until - r.elapsed())
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
