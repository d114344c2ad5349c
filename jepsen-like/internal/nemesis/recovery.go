package nemesis

import (
	"context"
	"errors"
	"time"
)

// restartInterval is how often exited nodes are restarted during recovery. Once is not enough, because a node can exit
// from a fault that has already been healed.
const restartInterval = 500 * time.Millisecond

// heal ends all faults and restarts exited nodes.
func (r *runner) heal() error {
	ended := r.active
	r.active = nil
	healthy := newTargetState(r.target.Nodes(), r.target.Holders())
	applyErr := r.applyState(healthy)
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

// recoveryPhase runs the part of a phase that follows its faults. It calls the Healed hook, in which the caller can
// measure the recovery, and restarts nodes that exit meanwhile. It always waits for the hook to return. Unless ctx is
// canceled, it also waits for the end of the phase.
func (r *runner) recoveryPhase(ctx context.Context, phase Phase) error {
	hookDone := r.startHealedHook(ctx)
	defer func() { <-hookDone }()

	isOver := func() bool {
		if !isClosed(hookDone) {
			return false
		}
		return ctx.Err() != nil || r.scheduleTime() >= phase.Until
	}
	for !isOver() {
		r.sleepBetweenRestarts(ctx, hookDone)
		if err := r.restartNodes(); err != nil {
			return err
		}
	}

	// If the recovery took longer than planned, postpone the next phase, so that it keeps its full length.
	overrun := max(0, r.scheduleTime()-phase.Until)
	r.origin += overrun // all times in the schedule count from origin
	return nil
}

// startHealedHook calls the hook in the background. The channel is closed when it has returned.
func (r *runner) startHealedHook(ctx context.Context) <-chan struct{} {
	healedAt := r.hooks.Now()
	done := make(chan struct{})
	go func() {
		defer close(done)
		if r.hooks.Healed != nil {
			r.hooks.Healed(context.WithoutCancel(ctx), healedAt)
		}
	}()
	return done
}

// sleepBetweenRestarts sleeps for restartInterval, or until the hook has returned and ctx is canceled. Cancellation
// alone must not end the sleep: recoveryPhase loops until the hook returns, and would become a busy loop.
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
