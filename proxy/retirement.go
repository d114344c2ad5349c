package proxy

import (
	"context"
	"sync"
	"time"
)

// An [instance] is one run of the application, and ends when the application exits, restarts or hangs. The instance
// then "retires": it gives up all its keys, in one of two ways.
//
//   - If the application is known to have exited, the leases are released, so other replicas take over quickly.
//   - Otherwise the application may still be writing, so the leases are left to expire.
//
// Meanwhile, the proxy keeps forwarding the requests for the keys of other replicas.

// maxRetireTime limits the wait for the application's exit and the release of its keys together. A restarted
// application gets no keys during that wait.
const maxRetireTime = 5 * time.Second

// retirement is the progress of a retiring instance.
type retirement struct {
	prepared   chan struct{} // closed when [instance.prepareRelease] has finished
	done       chan struct{} // closed when the keys are released or left to expire, and another instance may begin
	releaseErr error         // why the release failed; set before done is closed
}

// retireWhenEnded waits for the instance to end, and then gives up all its keys.
func (inst *instance) retireWhenEnded() {
	defer close(inst.retirement.done)
	defer inst.upstream.closeIdleConnections()
	<-inst.alive.Done()
	if !inst.app.isGone() {
		inst.Log.Warn("giving up all keys; they expire unless the application is known to have exited",
			"reason", context.Cause(inst.alive))
	}

	// After a TTL, the leases have expired, so nothing below waits for longer than that.
	ctx, cancel := context.WithTimeout(context.Background(), inst.TTL)
	defer cancel()
	releaseCtx, cancelRelease := context.WithTimeout(ctx, maxRetireTime)
	defer cancelRelease()

	// These two run concurrently, but no key is released early: the holder's cluster client, a guardedStore, delays
	// each release until prepareRelease has finished and the application is known to have exited.
	var preparing sync.WaitGroup
	defer preparing.Wait()
	preparing.Go(func() { inst.prepareRelease(releaseCtx) })
	inst.giveUpLeases(releaseCtx)

	// Wait for the stop callbacks, the requests that tell the application that it has lost a key. A callback that
	// arrives after the timeout carries its old epoch, so the application can tell it from those of the next instance.
	_ = inst.replica.Drain(ctx)
}

// prepareRelease tries to do two things before other replicas get the keys:
//
//   - Quarantine the suspects, the keys that may have crashed or hung the application. No replica serves a quarantined
//     key for a while.
//   - Upload the last commits of the databases.
func (inst *instance) prepareRelease(ctx context.Context) {
	defer close(inst.retirement.prepared)
	inst.quarantine.impose(ctx, inst.suspects())
	inst.flushAfterCrash(ctx)
}

// giveUpLeases releases the leases if it can, and leaves the rest to expire.
func (inst *instance) giveUpLeases(ctx context.Context) {
	// The proxy can know of the application's exit only if it has started the application itself.
	if inst.Command != nil {
		inst.retirement.releaseErr = inst.replica.Holder().Shutdown(ctx)
	}
	inst.replica.Holder().Close() // stops the renewals, and releases nothing
}
