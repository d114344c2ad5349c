package holder

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file has the methods of a [Lease] that call the store. Calls on one lease take turns; see sequencer.go.
//
// The decisions are made by the holder's state machine in package core, which holder.step runs under the holder's
// mutex. So a call consults the core in one step, calls the store without the mutex, and reports the result in
// another step.

// Renew renews the lease now. It is needed only with [Manual] renewal. It waits for previous calls
// on this lease, then calls the store once, with a timeout of TTL minus margin. After a transient
// failure, the lease remains held until its deadline, and you can call Renew again.
//
// It returns a [*lease.FencedError] if the lease was already lost or released, a [*lease.LostError]
// if it has ended at the store, and [lease.ErrUnavailable] or [lease.ErrOutcomeUnknown] during an
// outage.
func (l *Lease) Renew(ctx context.Context) error {
	h := l.holder
	return l.callInTurn(ctx, lease.OpRenew, func() (err error) {
		var r core.Renewal
		h.step(func(c *core.Core) { r = c.Renew(&l.state) })
		outcome := h.renew(ctx, []core.Renewal{r})[0]
		h.step(func(c *core.Core) { err = c.Renewed(r, outcome) })
		h.countRenewal(err)
		return err
	})
}

// Forget tells later owners to treat all state written for the key so far as erased. It raises the
// key's "forgotten floor", the highest epoch whose state is erased, to this lease's epoch. Like
// [Lease.Renew], it calls the store once and is safe to retry.
//
// It returns a [*lease.FencedError] if the lease is not held, and otherwise the errors of Renew. If
// the outcome is unknown, retry or call Renew before you write anything else for the key.
func (l *Lease) Forget(ctx context.Context) error {
	h := l.holder
	return l.callInTurn(ctx, lease.OpForget, func() error {
		ctx, cancel := h.withRequestTimeout(ctx)
		defer cancel()
		observer := h.newAttemptObserver(nil)
		result, err := h.store.Forget(ctx, lease.ForgetRequest{Key: l.Key(), Owner: l.Owner(), Epoch: l.Epoch()})
		observer.finished(err)
		h.step(func(c *core.Core) { c.Forgotten(&l.state, lease.Outcome{Result: result, Err: err}) })
		return err
	})
}

// callInTurn waits for the earlier calls on l, and then runs send(), which performs a Renew or Forget. The lease can
// end during the wait, so the core checks that op is allowed both before and after it.
func (l *Lease) callInTurn(ctx context.Context, op lease.Op, send func() error) (err error) {
	var turn chan struct{}
	l.holder.step(func(c *core.Core) {
		err = c.BeginCall(&l.state, op)
		if err == nil {
			turn = l.requests.enqueueLocked()
		}
	})
	if err != nil {
		return err
	}
	defer l.holder.step(func(c *core.Core) { c.EndCall(&l.state) })

	if err := l.awaitTurn(ctx, op, turn); err != nil {
		return err
	}
	defer l.endTurn()
	l.holder.step(func(c *core.Core) { err = c.CheckCall(&l.state, op) })
	if err != nil {
		return err
	}
	return send()
}

// Release ends the lease locally, then releases it at the store so that the next owner need not
// wait for it to expire. [Lease.Held] becomes false immediately, so finish your work first. Calls
// already queued on this lease are still sent; later ones fail.
//
// It returns nil once the lease has ended at the store, even if it had already expired. If the
// store is unreachable until ctx ends or the lease runs out, it returns [lease.ErrUnavailable] or
// [lease.ErrOutcomeUnknown]. You need not retry: the holder does, until the store responds or the
// holder is closed.
//
// ctx limits only the wait: if it ends, the holder completes the release in the background. If ctx has already ended,
// as it often has in a deferred call, Release waits for up to a second.
//
// l.Release(l.Context()) works too, as does the context of the lease's [Work]. Ending the lease cancels those contexts,
// so Release ignores their cancellation for up to 3 s.
//
// With [WithAtLeast] of a minute, a lease that is released after 10 s keeps its key taken for another 50 s.
func (l *Lease) Release(ctx context.Context) error {
	l.MarkWorkDone()
	return l.releaseOrRetry(ctx)
}

// releaseOrRetry is [Lease.Release] for a caller that does not know whether work is running under l.
func (l *Lease) releaseOrRetry(ctx context.Context) error {
	ctx, cancel := l.holder.releaseContext(ctx)
	defer cancel()
	err := l.release(ctx)
	callerRanOutOfTime := err != nil && (ctx.Err() != nil || retry.TimeLeft(ctx) < retry.MinAttempt)
	if callerRanOutOfTime {
		// The store may be healthy, so make the next attempt immediately.
		l.releaseInBackground(err)
	} else {
		l.holder.releaseEventually(l, err) // retries periodically if err is an outage or an overload
	}
	return err
}

// MarkWorkDone tells the holder that the work under the lease has stopped and will not start again. The lease stays
// held, and [Holder.Shutdown] frees its key immediately instead of after [Config.Margin]. Use it to hand over many
// keys in a few requests; for a single key, call [Lease.Release]. It has no effect on a lease of [Holder.Run].
func (l *Lease) MarkWorkDone() {
	l.holder.step(func(c *core.Core) { c.WorkDone(&l.state) })
}

// releaseInBackground makes another attempt to release l, after one has failed with cause. If that fails too, the
// periodic retries take over.
func (l *Lease) releaseInBackground(cause error) {
	l.holder.startCleanup(l.Key(), cause, l.holder.config.TTL, func(ctx context.Context) {
		err := l.release(retry.For(ctx, retry.Recovery))
		l.holder.releaseEventually(l, err)
	})
}

// release does the work of [Lease.Release] without the background retries. It ends the lease locally (GiveUp), waits
// for its turn, and calls the store once.
func (l *Lease) release(ctx context.Context) error {
	var timeout time.Duration
	var turn chan struct{}
	l.holder.step(func(c *core.Core) {
		if _, fence := c.Remaining(&l.state); fence != nil { // an outage fences many leases together
			ctx = retry.For(ctx, retry.Recovery)
		}
		timeout = c.GiveUp(&l.state)
		turn = l.requests.enqueueLocked()
	})

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := l.awaitTurn(ctx, lease.OpRelease, turn); err != nil {
		return err
	}
	defer l.endTurn()

	if l.Ended() {
		return nil
	}
	return l.sendRelease(ctx)
}

// sendRelease calls the store once, and returns nil if the lease has ended there.
func (l *Lease) sendRelease(ctx context.Context) error {
	h := l.holder
	var req lease.ReleaseRequest
	h.step(func(c *core.Core) { req = c.ReleaseRequest(&l.state) })
	observer := h.newAttemptObserver(nil)
	_, err := h.store.Release(ctx, req)
	observer.finished(err)
	h.step(func(c *core.Core) { err = c.Released(&l.state, err) })
	return err
}

// Ended reports whether there is nothing left to release: the lease is known to have ended at the
// store, or will end after the minimum of [WithAtLeast] or the margin of [Holder.Shutdown]. An evicted lease can be
// lost without having ended. Release it once the work has stopped, so that the next owner need not wait.
func (l *Lease) Ended() bool {
	view := l.view.Load()
	return view != nil && view.Phase.Ended() // view is nil if the holder never began to hold this grant
}
