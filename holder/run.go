package holder

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// Work is the function that [Holder.Run] runs while it holds a lease. Its context is cancelled
// when the lease is no longer held or the context of Run ends. It must return soon after that:
// the margin is all the time it has.
type Work func(ctx context.Context, l *Lease) error

// RunOption configures [Holder.Run].
type RunOption interface{ apply(*runner) }

type runOption func(*runner)

func (o runOption) apply(r *runner) { o(r) }

// WithReacquire makes Run continue after the lease was fenced or lost. When the work has
// returned, Run keeps renewing the lease for as long as the store may still have it. As soon as
// the lease is held again, Run starts the work again, under the same epoch: nobody else had the
// key in between. If the lease is lost, Run waits for the key again, and runs the work under a
// new epoch.
//
// An epoch protects against other owners, and not against earlier runs of the same one: before
// the work returns, it must finish or cancel its requests.
func WithReacquire() RunOption { return runOption(func(r *runner) { r.reacquire = true }) }

// WithHardDeadline calls overdue if the work has not returned halfway through the margin after
// the lease's deadline, or when the lease is lost. This is the last moment to end the work by
// force, for instance by ending the process. It is called at most once for each run of the work,
// on a goroutine of its own, and Run waits for it. The hard deadline precedes the next grant if clock
// rates differ by less than half of margin / TTL.
func WithHardDeadline(overdue func(*Lease)) RunOption {
	return runOption(func(r *runner) { r.onHardDeadline = overdue })
}

type runner struct {
	holder         *Holder
	reacquire      bool
	onHardDeadline func(*Lease)
	acquire        acquireOptions
}

// Run acquires key, waiting for it as long as ctx allows, runs work under the lease, and
// releases the lease when work has returned. It is leader election in one call. The lease is
// renewed for as long as work runs, also if that ignores its context, and is not released
// before. With [Manual] renewals, work has to renew it. If work panics, Run releases the lease, and
// the panic continues.
//
// If the lease was held to the end, Run returns what work returned. Otherwise it returns a
// [*lease.FencedError] joined with what work returned, since the work may not have been
// exclusive to its end; [WithReacquire] makes it continue instead. Before work has begun, Run
// returns the errors of [Holder.Await], with the cause of ctx if that has ended.
//
// To stop Run, cancel ctx. It returns at most 3 s after work has, also while the store cannot be
// reached. If work returns by itself, Run tries to release the lease until nothing is left of it
// or ctx ends. A lease that cannot be released expires; Run logs that and returns no error.
// [Holder.Shutdown] stops all calls of Run and releases their leases.
func (h *Holder) Run(ctx context.Context, key string, work Work, options ...RunOption) error {
	r := runner{holder: h}
	for _, option := range options {
		option.apply(&r)
	}
	ctx, cancel := h.whileOpen(ctx)
	defer cancel()
	for {
		l, err := h.acquire(ctx, key, waitTurn, r.acquire)
		if err != nil {
			return fmt.Errorf("run: %w", r.stoppedWaiting(ctx, key, err))
		}
		if !h.startWork(l) {
			return fmt.Errorf("run: acquire %q: %w: %w", key, lease.ErrUnavailable, errClosed)
		}
		l.keepFor(r.acquire.atLeast)
		fence, err := r.runUntilLost(ctx, l, work)
		switch {
		case fence == nil:
			return err
		case !r.reacquire || fence.Reason == lease.ReasonReleased || fence.Reason == lease.ReasonClosed || ctx.Err() != nil:
			if errors.Is(err, fence) { // the work has returned its context's cause
				return fmt.Errorf("run: %w", err)
			}
			return fmt.Errorf("run: %w", errors.Join(fence, err))
		}
		h.log.Info("lease lost; reacquiring", "key", key, "lost_epoch", l.epoch, "error", err)
	}
}

// stoppedWaiting returns the error of Run for err, with which a wait for key under ctx has
// ended. If the caller has cancelled the wait, the error says so first: the outcome is unknown
// only for a grant at that moment, and the caller need not act on it.
func (r runner) stoppedWaiting(ctx context.Context, key string, err error) error {
	if ctx.Err() == nil || !errors.Is(err, lease.ErrOutcomeUnknown) {
		return err
	}
	stopped := &stoppedError{key: key, cause: context.Cause(ctx), ttl: max(r.holder.timing.ttl, r.acquire.atLeast), err: err}
	if late, ok := errors.AsType[*retry.LateError](err); ok {
		stopped.latest = late.Latest
	}
	return stopped
}

// stoppedError is the error of a wait that its caller has cancelled.
type stoppedError struct {
	key    string
	cause  error
	ttl    time.Duration
	latest error // the latest failed try, or nil
	err    error
}

func (e *stoppedError) Error() string {
	text := fmt.Sprintf("stopped waiting for %q: %v; if it was granted at that moment, it is released, or expires within %v", e.key, e.cause, e.ttl)
	if e.latest != nil {
		text += "; last failed attempt: " + e.latest.Error()
	}
	return text
}

func (e *stoppedError) Unwrap() []error { return []error{e.err, e.cause} }

// runUntilLost runs work under l, and with reacquire again each time that l is held again. Then
// it releases l. It returns how the lease was fenced under the latest run of the work, or has
// ended since, and what work returned. The fence is nil if the lease was held to the end.
func (r runner) runUntilLost(ctx context.Context, l *Lease, work Work) (*lease.FencedError, error) {
	defer r.release(ctx, l)
	for {
		fence, err := r.runWork(ctx, l, work)
		if fence == nil || !r.reacquire {
			return fence, err
		}
		l.setRenewal(Automatic) // no work runs that could do it
		ended := l.awaitHeld(ctx)
		l.setRenewal(r.holder.config.Renewal)
		if ended != nil {
			return ended, err
		}
		if ctx.Err() != nil {
			return fence, err
		}
		r.holder.log.Info("lease resumed; restarting work", "key", l.key, "epoch", l.epoch, "error", err)
	}
}

// runWork runs work under l. It returns how the lease was fenced meanwhile, even if it was
// resumed later, and what work returned.
func (r runner) runWork(ctx context.Context, l *Lease, work Work) (*lease.FencedError, error) {
	held := l.Context()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	unbind := context.AfterFunc(held, func() { cancel(context.Cause(held)) })
	defer unbind()
	defer r.watchHardDeadline(l)()
	err := work(ctx, l)
	_ = l.Check() // cancels held if its timer is late
	var fence *lease.FencedError
	if errors.As(context.Cause(held), &fence) && fence.Cause == lease.CauseReleased && l.hasEnded() {
		return nil, err // by the work itself
	}
	return fence, err
}

// releaseGrace is how much longer than its context Run tries to release a lease.
const releaseGrace = 3 * time.Second

// release releases l after its work has returned. A failure is not the failure of the work: the
// lease expires.
func (r runner) release(ctx context.Context, l *Lease) {
	if !r.holder.endWork(l) {
		return // Shutdown does it
	}
	ctx, cancel := extended(ctx, releaseGrace)
	defer cancel()
	if err := l.Release(ctx); err != nil {
		left := l.notReleased(err)
		r.holder.log.Warn("cannot release the lease; it will expire", "key", l.key, "epoch", l.epoch, "within", left.Remaining, "error", err)
	}
}

// extended returns a context that ends d after ctx.
func extended(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	unbind := context.AfterFunc(ctx, func() {
		retry.Sleep(longer, d)
		cancel(context.Cause(ctx))
	})
	return longer, func() {
		unbind()
		cancel(nil)
	}
}

// watchHardDeadline starts watching the hard deadline of l, and returns a function that stops
// that.
func (r runner) watchHardDeadline(l *Lease) (stop func()) {
	if r.onHardDeadline == nil {
		return func() {}
	}
	done := make(chan struct{})
	var joined sync.WaitGroup
	joined.Go(func() { r.hardDeadlineLoop(l, done) })
	return func() {
		close(done)
		joined.Wait()
	}
}

func (r runner) hardDeadlineLoop(l *Lease, done chan struct{}) {
	for {
		left := l.untilHardDeadline()
		if left <= 0 {
			r.onHardDeadline(l)
			return
		}
		timer := time.NewTimer(min(left, maxSleep))
		select {
		case <-done:
			timer.Stop()
			return
		case <-timer.C:
		}
	}
}

// untilHardDeadline returns the time until the hard deadline of the work under l. It does not
// end for work that has released l itself.
func (l *Lease) untilHardDeadline() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.ended && l.fence.Reason == lease.ReasonLost:
		return 0
	case l.ended:
		return never
	}
	return l.holder.timing.hardDeadline(l.end) - l.holder.clock.Monotonic()
}
