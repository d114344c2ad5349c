package holder

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// Run consists of three nested levels:
//
//	Run           acquires the key, and with WithReacquire again after each loss
//	runUntilLost  uses one lease, and with WithReacquire restarts the work each time that lease resumes
//	runWork       calls the work once
//
// The inner two return the work's own error and a "fence": the error that says why the lease stopped being
// held, or nil if it was held throughout.

// Work is the function that [Holder.Run] runs under a lease. Its context is canceled when the lease
// is no longer held or the context of Run ends. It must then return within [Config.Margin].
type Work func(ctx context.Context, l *Lease) error

// RunOption configures [Holder.Run].
type RunOption interface{ apply(*runner) }

type runOption func(*runner)

func (o runOption) apply(r *runner) { o(r) }

// WithReacquire makes [Holder.Run] restart the work after the lease is fenced or lost. Once the
// work has returned, Run keeps trying to renew the lease. If it resumes, the work restarts with the
// same epoch, and no other owner has held the key in between. If it is lost, Run waits for the key
// and restarts the work with a new epoch.
//
// An epoch does not protect against a previous run with the same epoch, so the work must finish or
// cancel its requests before it returns.
func WithReacquire() RunOption { return runOption(func(r *runner) { r.reacquire = true }) }

// runner holds the options of one call to [Holder.Run].
type runner struct {
	holder         *Holder
	reacquire      bool
	onHardDeadline func(*Lease)
	acquireOpts    acquireOptions
}

// Run performs leader election: it waits for key, runs work under the lease, and releases the lease
// when work returns or panics. The lease is renewed for as long as work runs, even if work ignores
// its context. With [Manual] renewal, work must renew it.
//
// If the lease was held throughout, Run returns the result of work. Otherwise work may not have run
// exclusively, and Run returns a [*lease.FencedError] joined with that result, or restarts it if
// [WithReacquire] is set. If work never starts, Run returns the errors of [Holder.Await], including
// the cause of ctx. With [WithAtLeast], Run does not wait, and fails like [Holder.Acquire].
//
// To stop Run, cancel ctx. It then returns within 3 s after work does, even if the store is
// unreachable. If work returns first, Run tries to release the lease until it runs out or ctx ends.
// A failed release is logged and not returned; the holder retries it. [Holder.Shutdown] stops all calls
// to Run and releases their leases.
func (h *Holder) Run(ctx context.Context, key string, work Work, options ...RunOption) error {
	r := runner{holder: h}
	for _, option := range options {
		option.apply(&r)
	}
	if r.acquireOpts.atLeast > 0 && r.reacquire {
		return fmt.Errorf("run: %w", &lease.InvalidError{
			Field:   "at_least",
			Problem: "is set with WithReacquire, which would run the job again",
			Limit:   "0 with that option",
		})
	}
	mode := waitIfHeld
	if r.acquireOpts.skipsRound() { // with WithAtLeast, a held key means that another host runs the job
		mode = failIfHeld
	}

	// Shutdown and Close cancel ctx too.
	ctx, cancel := h.whileOpen(ctx)
	defer cancel()
	for {
		l, err := h.acquire(ctx, key, mode, r.acquireOpts)
		if err != nil {
			return fmt.Errorf("run: %w", r.explainStoppedWait(ctx, key, err))
		}
		started := false
		if ctx.Err() == nil {
			started = h.registerWork(l) // false if the holder is shutting down
		}
		if !started {
			r.release(ctx, l)
			return fmt.Errorf("run: acquire %q: %w: %w", key, lease.ErrUnavailable, endCause(ctx))
		}

		// With WithAtLeast, the key stays taken for that long from now, even if the work returns sooner.
		l.keepFor(r.acquireOpts.atLeast)
		fence, err := r.runUntilLost(ctx, l, work)
		if fence == nil {
			return err
		}

		givenUp := fence.Reason == lease.ReasonReleased || fence.Reason == lease.ReasonClosed
		if !r.reacquire || givenUp || ctx.Err() != nil {
			return fmt.Errorf("run: %w", joinFence(fence, err))
		}
		h.log.Info("lease lost; reacquiring", "key", key, "lost_epoch", l.Epoch(), "error", err)
	}
}

// joinFence returns an error that includes both fence and the result of the work.
func joinFence(fence *lease.FencedError, workErr error) error {
	if errors.Is(workErr, fence) { // the work has returned its context's cause
		return workErr
	}
	return errors.Join(fence, workErr)
}

// explainStoppedWait returns Run's error for a wait that failed with err.
//
// A canceled wait usually fails with "outcome unknown", because the key may have been granted at that moment.
// The holder releases such a grant itself, so the message is reworded to say first that the wait was stopped.
func (r runner) explainStoppedWait(ctx context.Context, key string, err error) error {
	if ctx.Err() == nil || !errors.Is(err, lease.ErrOutcomeUnknown) {
		return err
	}
	stopped := &stoppedError{
		key:   key,
		cause: context.Cause(ctx),
		ttl:   max(r.holder.config.TTL, r.acquireOpts.atLeast),
		err:   err,
	}
	if attempt, ok := errors.AsType[*retry.LastAttemptError](err); ok {
		stopped.lastAttemptErr = attempt.Latest
	}
	return stopped
}

// stoppedError is the error of a wait that its caller has canceled.
type stoppedError struct {
	key            string
	cause          error
	ttl            time.Duration
	lastAttemptErr error // the latest failed attempt, or nil
	err            error
}

func (e *stoppedError) Error() string {
	text := fmt.Sprintf("stopped waiting for %q: %v; "+
		"if it was granted at that moment, it is released, or expires within %v",
		e.key, e.cause, e.ttl)
	if e.lastAttemptErr != nil {
		text += "; last failed attempt: " + e.lastAttemptErr.Error()
	}
	return text
}

func (e *stoppedError) Unwrap() []error { return []error{e.err, e.cause} }

// runUntilLost runs work under l, restarts it whenever l resumes if reacquire is set, and finally
// releases l. It returns the latest fence, or nil if l was held throughout, and the result of work.
func (r runner) runUntilLost(ctx context.Context, l *Lease, work Work) (*lease.FencedError, error) {
	defer r.release(ctx, l)
	for {
		fence, err := r.runWork(ctx, l, work)
		if fence == nil || !r.reacquire {
			return fence, err
		}

		stillFenced := r.awaitResume(ctx, l)
		if stillFenced != nil {
			return stillFenced, err
		}
		if ctx.Err() != nil {
			return fence, err
		}
		r.holder.log.Info("lease resumed; restarting work", "key", l.Key(), "epoch", l.Epoch(), "error", err)
	}
}

// awaitResume waits until the fenced lease l is held again, and returns nil, or the fence if it is not. With [Manual]
// renewal, the work that would renew l has stopped, so the holder "rescues" l: it renews it meanwhile.
func (r runner) awaitResume(ctx context.Context, l *Lease) *lease.FencedError {
	r.holder.step(func(c *core.Core) { c.BeginRescue(&l.state) })
	stillFenced := l.awaitHeld(ctx)
	r.holder.step(func(c *core.Core) { c.EndRescue(&l.state) })
	return stillFenced
}

// runWork runs work under l. It returns the fence that interrupted it, even if the lease has
// resumed since, and the result of work.
func (r runner) runWork(ctx context.Context, l *Lease, work Work) (*lease.FencedError, error) {
	leaseCtx := l.Context()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	unbind := context.AfterFunc(leaseCtx, func() { cancel(context.Cause(leaseCtx)) })
	defer unbind()
	stopWatching := r.watchHardDeadline(l)
	defer stopWatching()

	// enclose() records l in the context, so that a nested wait for the same key can be detected.
	err := work(r.holder.enclose(ctx, l), l)
	return fenceDuringWork(leaseCtx, l), err
}

// fenceDuringWork returns the fence that has canceled leaseCtx, the context that l had when its work began. It returns
// nil if there was none, or if the work has released the lease itself.
func fenceDuringWork(leaseCtx context.Context, l *Lease) *lease.FencedError {
	// A timer cancels leaseCtx, and may be late. [Lease.Check] reads the clock, and cancels leaseCtx now if the
	// deadline has passed.
	_ = l.Check()
	fence, fenced := errors.AsType[*lease.FencedError](context.Cause(leaseCtx))
	releasedByWork := fenced && fence.Cause == lease.CauseReleased && l.Ended()
	if releasedByWork {
		return nil
	}
	return fence
}

// releaseGrace is how long Run keeps trying to release a lease after its context ends.
const releaseGrace = 3 * time.Second

// release releases l after its work has returned. A failure is only logged, since the holder
// retries it, or else the lease expires.
func (r runner) release(ctx context.Context, l *Lease) {
	mustRelease := r.holder.unregisterWork(l)
	if !mustRelease {
		return // Shutdown does it
	}
	ctx, cancel := withGrace(ctx, releaseGrace)
	defer cancel()
	if err := l.Release(ctx); err != nil {
		unreleased := l.notReleased(err)
		r.holder.log.Warn("cannot release the lease; the key stays taken until a retry succeeds or it expires",
			"key", l.Key(), "epoch", l.Epoch(), "within", unreleased.Remaining, "error", err)
	}
}

// withGrace returns a context that ends d after ctx.
func withGrace(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	graceCtx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	unbind := context.AfterFunc(ctx, func() {
		wakeup.Sleep(graceCtx, d)
		cancel(context.Cause(ctx))
	})
	return graceCtx, func() {
		unbind()
		cancel(nil)
	}
}
