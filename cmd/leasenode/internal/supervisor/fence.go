//go:build unix

package supervisor

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// When the lease is fenced, "lock", the process that holds it, tells its child, the "guard", to end the command. If the
// guard hangs or dies, lock ends the command itself.

// sendFence tells the guard that the lease is fenced, and returns how long the guard has to end the command.
//
// Normally, the lease is still valid for the margin, so the command gets SIGTERM and time to exit. But if the
// cluster has already ended the lease, another owner may be running. The command is then killed immediately.
func (g *guardProcess) sendFence() time.Duration {
	now := g.clock.Monotonic()
	if g.fenceReason().Reason == lease.ReasonLost && g.lease.Ended() {
		message{kind: msgKill}.send(g.toGuard)
		return g.backstop.leftAfterLoss(now)
	}
	message{kind: msgFence}.send(g.toGuard)
	return g.backstop.left(now)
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

// killOverdue kills a guard that is unresponsive, probably because it is stopped. Its death leads to takeOver.
func (g *guardProcess) killOverdue() {
	g.killedAsOverdue = true
	_ = g.cmd.Process.Kill()
}

// takeOver kills what a killed guard has left behind, and returns the result.
func (g *guardProcess) takeOver() error {
	_ = g.cmd.Wait()
	g.relay.probe.stop()
	hadChildren := killAll(g.group)
	started := hadChildren || g.group != 0
	if g.killedAsOverdue || g.lease.Check() != nil {
		g.reportFence()
	}
	name := g.command.Args[0]
	if g.fenceErr != nil {
		if started {
			g.command.Print("killed %s and any remaining processes because its guard failed", name)
		}
		return &StoppedError{name, g.fenceErr}
	}
	return fmt.Errorf("the guard of %s died (%v), and %s was killed", name, g.cmd.ProcessState, name)
}
