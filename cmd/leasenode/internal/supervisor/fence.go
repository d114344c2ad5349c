//go:build unix

package supervisor

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file is what "lock", the process that holds the lease, does when that lease is fenced. The user's command runs
// under a child of lock, the "guard", and a [guardProcess] is lock's handle on that child. Lock escalates in steps:
//
//  1. sendFence tells the guard to end the command.
//  2. killOverdue kills the guard, if it has not done so in time.
//  3. takeOver kills the command, once the guard has died for that or any other reason.

// sendFence tells the guard that the lease is fenced, and returns how long the guard has to end the command.
//
// Normally, the lease is still valid for the margin, so the command gets SIGTERM and time to exit. But if the
// cluster has already ended the lease, another owner may be running. The command is then killed immediately.
// g.backstop computes the guard's time in either case.
func (g *guardProcess) sendFence() time.Duration {
	if g.fenceReason().Reason == lease.ReasonLost && g.lease.Ended() {
		return g.sendKill()
	}
	message{kind: msgFence}.send(g.toGuard)
	return g.backstop.left(g.clock.Monotonic())
}

// sendKill tells the guard to kill the command immediately, and returns how long it has for that.
func (g *guardProcess) sendKill() time.Duration {
	message{kind: msgKill}.send(g.toGuard)
	return g.backstop.leftAfterLoss(g.clock.Monotonic())
}

// reportFence prints, once, why the command is being stopped.
func (g *guardProcess) reportFence() {
	if g.fenceErr != nil {
		return
	}
	why := g.fenceReason()
	g.fenceErr = why
	g.command.Print("fenced from %q at epoch %d (%s): stopping %s", why.Key, why.Epoch, why.Detail(), g.command.Args[0])
}

// reportKill prints why the guard has killed the command.
func (g *guardProcess) reportKill() {
	name := g.command.Args[0]
	fence, fenced := errors.AsType[*lease.FencedError](g.lease.Check())
	if fenced && fence.Reason == lease.ReasonLost && g.lease.Ended() {
		g.command.Print("killed %s immediately: its lease has ended", name)
	} else {
		g.command.Print("killed %s: it did not exit in time", name)
	}
}

// fenceReason returns why the lease was fenced. The guard's deadline is slightly earlier than the holder's, so the
// guard can stop the command while the holder still has the lease. That is reported as an expiry.
func (g *guardProcess) fenceReason() *lease.FencedError {
	if fence, ok := errors.AsType[*lease.FencedError](g.lease.Check()); ok {
		return fence
	}
	return &lease.FencedError{
		Reason: lease.ReasonExpiredLocally,
		Cause:  lease.CauseExpired,
		Key:    g.lease.Key(),
		Epoch:  g.lease.Epoch(),
	}
}

// killOverdue kills a guard that has not ended the command in the time that sendFence gave it, probably because the
// guard is suspended. The event loop then notices its death, and calls takeOver.
func (g *guardProcess) killOverdue() {
	g.killedAsOverdue = true
	_ = g.cmd.Process.Kill()
}

// takeOver kills the command's processes after the guard has died. It returns a [*StoppedError] if the lease was
// fenced, and otherwise an error about the guard.
func (g *guardProcess) takeOver() error {
	_ = g.cmd.Wait()
	g.relay.probe.stop() // lock's other child, which must not count as one of the command's processes
	hadChildren := killAll(g.group)
	// g.group is the command's process group. It is 0 if the guard died before reporting it.
	started := hadChildren || g.group != 0
	if g.killedAsOverdue || g.lease.Check() != nil {
		g.reportFence() // sets g.fenceErr
	}
	name := g.command.Args[0]
	if g.fenceErr != nil {
		if started {
			g.command.Print("killed %s and any remaining processes because its guard was paused or had exited", name)
		}
		return &StoppedError{name, g.fenceErr}
	}
	return fmt.Errorf("the guard of %s died (%v), and %s was killed", name, g.cmd.ProcessState, name)
}
