package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// This file has the shutdown of the proxy. An [instance] is one life of the application, with its keys. The "command"
// is the application's process if the proxy has started it, and "callbacks" (--callback) are requests that tell the
// application to start or stop a key. To "cut" is to close a connection that is still in use, such as a WebSocket.
//
// When a key can be released depends on how the proxy learns that the application has finished saving it:
//
//   - With callbacks, a key is released when its stop callback has succeeded.
//   - With neither callbacks nor a command, there is no proof, so a key is released after a grace period.
//   - With a command but no callbacks, the only proof is that the application has exited. Keys whose connections have
//     to be cut are then served for as long as possible, cut together just before SIGTERM, and released at the exit.
//     [core.Core.CutsLast] is true only in this case.

// minCloseTime is the least time before closeServer() disconnects the remaining clients. Other replicas cache this
// one's address for MaxAddressAge. The router therefore keeps serving for 2 × MaxAddressAge, and its last requests get
// another 2 × MaxAddressAge to finish.
const minCloseTime = 4 * ondemand.MaxAddressAge

// shutDown stops the proxy in four phases. It skips the waits that are pointless because the
// application has ended. The error includes that of the command, and says what could not be handed
// over.
func (p *proxy) shutDown(inst *instance) error {
	planned := !inst.ended() // false if the application has already crashed or hung

	// Fail the readiness check, but keep serving.
	p.enter(core.Leaving)
	if !p.app.isGone() {
		p.Log.Info("stopping; serving until load balancers have noticed", "shutdown_delay", p.ShutdownDelay)
		await(p.app.present, time.After(p.ShutdownDelay))
	}

	// Hand the keys to other replicas as their requests finish.
	p.enter(core.Draining)
	p.drain(inst)

	// Close the connections that are still open.
	p.enter(core.Cutting)
	p.cut(inst)
	var report shutdownReport
	if !p.state.load().CutsLast() {
		report.releaseErr = inst.releaseBeforeExit()
	}
	report.unstoppedErr = inst.unstoppedKeys()

	// Terminate the application. Its exit releases any keys that are left.
	p.enter(core.Exiting)
	exitErr := p.stopApplication()
	<-inst.retirement.done // closed when the leases have been released, or left to expire
	if !planned {
		p.closeServer(inst, 0) // a quick restart matters more than the requests that are being forwarded
		return exitErr
	}
	p.closeServer(inst, inst.replica.DrainTimeLeft())

	abandoned := report.abandoned(inst)
	if abandoned == nil {
		return exitErr
	}
	p.Log.Error("the shutdown has abandoned keys", "error", abandoned)
	return errors.Join(exitErr, fmt.Errorf("incomplete shutdown: %v", abandoned))
}

// shutdownReport has what went wrong before the application was told to exit.
type shutdownReport struct {
	releaseErr   error // the leases could not be released
	unstoppedErr error // the application crashed or hung while it had keys
}

// abandoned returns everything that a finished shutdown has failed to hand over, or nil.
func (r shutdownReport) abandoned(inst *instance) error {
	releaseErr := cmp.Or(r.releaseErr, inst.retirement.releaseErr) // before the exit, or after it
	return errors.Join(r.unstoppedErr, inst.tally.lostKeys(), inst.tally.lostCommits(), releaseErr)
}

// unstoppedKeys returns an error if the application has ended while it still had keys.
func (inst *instance) unstoppedKeys() error {
	if keys := inst.tally.open(); keys > 0 && inst.ended() {
		return fmt.Errorf("the application ended before %d keys were handed over", keys)
	}
	return nil
}

func (p *proxy) enter(phase core.Phase) {
	p.updateState(func(c *core.Core) { c.Enter(phase, p.now()) })
}

// drain hands over the keys, and returns when no request is left to wait for, or at the drain timeout.
// It ignores the replica's errors, which only say that the instance has ended.
func (p *proxy) drain(inst *instance) {
	if inst.alive.Err() != nil {
		return
	}
	p.Log.Info("handing over the keys", "keys", inst.tally.open(), "drain_timeout", p.DrainTimeout)
	if state := p.state.load(); state.CutsLast() {
		// Unlike Drain(), HandOver() cuts nothing. It keeps serving the keys that cannot be released before the
		// application exits: those with a long request or a stream, and those that the application may still be saving
		// because a WebSocket has just closed.
		_ = inst.replica.HandOver(inst.alive, func(t *tenant) bool { return state.MayBeSaving(t.cuts.latest()) })
	} else {
		_ = inst.replica.Drain(inst.alive)
	}
	p.awaitKeyless(inst)
}

// awaitKeyless waits for the requests without a key, for the rest of the drain timeout.
func (p *proxy) awaitKeyless(inst *instance) {
	ctx, cancel := context.WithTimeout(inst.alive, inst.replica.DrainTimeLeft())
	defer cancel()
	for p.keyless.inProgress() > 0 && ctx.Err() == nil {
		await(ctx, time.After(retryInterval))
	}
}

// cut closes the remaining connections to the application.
func (p *proxy) cut(inst *instance) {
	_ = inst.replica.Cut(inst.alive)
	if n := p.keyless.inProgress(); n > 0 {
		p.Log.Warn("cutting requests without a key that did not finish in time", "requests", n)
	}
	p.keyless.cut()
}

// releaseBeforeExit waits until the keys that were just cut have stopped, and releases all leases.
func (inst *instance) releaseBeforeExit() error {
	_ = inst.replica.Drain(inst.alive) // the drain has already begun, so this waits for its end
	if inst.alive.Err() != nil {       // [instance.retireWhenEnded] deals with the leases
		return nil
	}
	return inst.replica.Holder().Shutdown(inst.alive)
}

func (p *proxy) stopApplication() error {
	p.stopChecks()
	if p.Command != nil && !p.app.isGone() {
		p.Log.Info("waiting for the application to exit")
	}
	return p.app.stop()
}

// closeServer shuts down the proxy's server. Requests that it is forwarding to other replicas get at
// least forwardingTime to finish.
func (p *proxy) closeServer(inst *instance, forwardingTime time.Duration) {
	closing := time.AfterFunc(max(minCloseTime, forwardingTime+time.Second), func() { _ = p.server.Close() })
	defer closing.Stop()
	_ = inst.router.Shutdown(context.Background(), p.server) // its error would repeat inst.retirement.releaseErr
}
