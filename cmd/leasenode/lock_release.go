package main

import (
	"context"
	"errors"
	"time"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// release releases the lease. If that fails, the next owner must wait for it to expire.
func (r *lockCall) release(ctx context.Context, l *holder.Lease) {
	if l.Ended() {
		return
	}
	timeout := r.app.timeout
	if fence, ok := errors.AsType[*lease.FencedError](l.Check()); ok && fence.Reason != lease.ReasonLost {
		// The holder has fenced the lease because its renewals failed. A release is not worth a long wait.
		timeout = min(timeout, r.grace())
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := l.Release(ctx); err != nil {
		r.print("cannot release %q: %v; the lease expires within %s of cluster uptime",
			l.Key(), err, roundedDuration(r.ttl))
		return
	}
	if r.atLeast > 0 {
		r.printRoutine("finished; %q remains held until at least %s after the grant", l.Key(), exactDuration(r.atLeast))
		return
	}
	r.printRoutine("released %q", l.Key())
}

// releaseUnused releases a lease whose command never started. It disregards --at-least, so that
// another host can run the job.
func (r *lockCall) releaseUnused(ctx context.Context, store lease.Store, l *holder.Lease) {
	l.MarkWorkDone() // in case this release fails, and the holder's shutdown repeats it
	ctx, cancel := context.WithTimeout(ctx, r.app.timeout)
	defer cancel()
	_, err := store.Release(ctx, lease.ReleaseRequest{Key: l.Key(), Owner: l.Owner(), Epoch: l.Epoch()})
	switch {
	case err == nil:
		r.printProgress("released %q", l.Key())
	case lease.CodeOf(err) != lease.CodeLost:
		r.print("cannot release %q: %v", l.Key(), err)
	}
}

// abandon cleans up after the acquire has failed with cause, and returns the error to exit with. An acquire that was
// still in flight may yet be granted, and would block the key for a TTL. Shutting down h releases such a grant.
func (r *lockCall) abandon(ctx context.Context, h *holder.Holder, cause error) error {
	// A signal cuts the cleanup short, but not at once. timeout(1), for example, sends its signal twice: the first
	// ends the wait, and the second must not prevent the release.
	const cancelDelay = time.Second
	ctx, cancel := context.WithTimeout(ctx, r.app.timeout)
	defer cancel()
	ctx, stopWatching := r.app.cancelOnSignal(ctx, cancelDelay)
	slow := outageTimer{report: func() {
		r.printProgress("trying to release %q, in case it was granted; send a signal to exit without that", r.key)
	}}
	slow.start(time.Second)
	_ = h.Shutdown(ctx) // if this fails, the grant expires
	slow.stop()
	caught := stopWatching()
	if caught != 0 {
		return supervisor.SignalError(caught, cause)
	}
	return cause
}
