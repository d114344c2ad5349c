package proxy

import (
	"context"
	"sync"
	"time"
)

// maxRetireTime limits the wait for the exit of an application whose port has closed, and for the
// release of its keys. A restarted application gets no keys before that.
const maxRetireTime = 5 * time.Second

// retirement is the progress of an instance that has ended, and gives up its keys.
type retirement struct {
	prepared   chan struct{} // closed when [instance.prepareRelease] has finished
	done       chan struct{} // closed when the keys are released or left to expire, and another instance may begin
	releaseErr error         // why the release failed; set before done is closed
}

// retireWhenEnded waits for the instance to end, and then gives up all its keys. They are released if the
// application is known to have exited, and otherwise left to expire. Requests for the keys of other
// replicas are still forwarded.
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

	var preparing sync.WaitGroup
	defer preparing.Wait()
	preparing.Go(func() { inst.prepareRelease(releaseCtx) })
	inst.giveUpLeases(releaseCtx)

	// Wait for the stop callbacks, but not forever. One that arrives later carries its old epoch, so the
	// application can distinguish it from those of the next instance.
	_ = inst.replica.Drain(ctx)
}

// prepareRelease tries to quarantine the keys that may have crashed or hung the application, so that no replica
// serves them for a while, and to upload the last commits.
func (inst *instance) prepareRelease(ctx context.Context) {
	defer close(inst.retirement.prepared)
	inst.quarantine.impose(ctx, inst.suspects())
	inst.flushAfterCrash(ctx)
}

// giveUpLeases releases the leases, or leaves them to expire. [guardedStore] delays each release until prepareRelease
// has finished and the application is known to have exited. After a crash, that takes only a moment.
func (inst *instance) giveUpLeases(ctx context.Context) {
	if inst.Command != nil { // otherwise the exit is never known
		inst.retirement.releaseErr = inst.replica.Holder().Shutdown(ctx)
	}
	inst.replica.Holder().Close()
}
