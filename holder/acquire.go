package holder

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// Acquire acquires key, or fails immediately if it is held; use [Holder.Await] to wait. While the
// store is unreachable, it retries until ctx ends. It also retries a [*lease.ExhaustedError] that
// has a RetryAfter, after that delay. Retries share a request ID, so the key is granted only once.
//
// Errors:
//
//   - [*lease.HeldError]: the key is held, possibly by this holder.
//   - [*lease.LostError]: the grant arrived too late to be used, and was released.
//   - [lease.ErrUnavailable]: ctx ended, and the key was not granted.
//   - [lease.ErrOutcomeUnknown]: ctx ended, and the key may have been granted. If so, the holder
//     releases it in the background, and keeps trying until the store responds.
//   - [*lease.InvalidError], [*lease.ExhaustedError], [*lease.RestoringError] and
//     [*lease.RolledBackError].
func (h *Holder) Acquire(ctx context.Context, key string, options ...AcquireOption) (*Lease, error) {
	return h.acquireForCaller(ctx, key, failIfHeld, options)
}

// Await is like [Holder.Acquire], but waits in a first-come, first-served queue until the key is
// granted or ctx ends. After a leader change, the queue is rebuilt from the time that each caller
// has waited. Use [WithWaitObserver] to follow the wait.
//
// Concurrent calls for one key queue in the holder, and only the first waits at the store.
// Locks are not reentrant: if ctx is derived from that of a [Work] that holds key, and has no
// deadline, Await returns a [*lease.InvalidError].
//
// If ctx ends and the key was definitely not granted, the error is a [*lease.HeldError] joined with
// the context's cause, or [lease.ErrUnavailable] during an outage. Otherwise it is
// [lease.ErrOutcomeUnknown], and the holder releases a lease granted at that moment.
func (h *Holder) Await(ctx context.Context, key string, options ...AcquireOption) (*Lease, error) {
	return h.acquireForCaller(ctx, key, waitIfHeld, options)
}

func (h *Holder) acquireForCaller(
	ctx context.Context, key string, mode acquireMode, options []AcquireOption,
) (*Lease, error) {
	var o acquireOptions
	for _, option := range options {
		option(&o)
	}
	l, err := h.acquire(ctx, key, mode, o)
	if err == nil {
		l.keepFor(o.atLeast)
	}
	return l, err
}

// acquireMode says what to do if the key is held.
type acquireMode uint8

const (
	failIfHeld acquireMode = iota
	waitIfHeld
)

// acquire calls the store until it grants or denies the key, or ctx ends.
//
// Unlike the gRPC client, other stores need not retry or wait within a call. acquire therefore
// retries with the same request ID, and resumes a wait that ends early.
func (h *Holder) acquire(ctx context.Context, key string, mode acquireMode, o acquireOptions) (*Lease, error) {
	if err := o.validate(key, mode); err != nil {
		return nil, err
	}
	endAcquiring := h.startAcquiring()
	defer endAcquiring()

	ctx, cancel := h.whileOpen(ctx)
	defer cancel()
	if ctx.Err() != nil {
		return nil, fmt.Errorf("acquire %q: %w: %w", key, lease.ErrUnavailable, context.Cause(ctx))
	}
	if mode == waitIfHeld {
		if err := h.checkNesting(ctx, key, o); err != nil {
			return nil, err
		}
	}

	if o.slots != nil {
		return h.acquireSlot(ctx, key, mode, o)
	}
	return h.newAcquisition(key, mode, o).run(ctx)
}

func (h *Holder) newAcquisition(key string, mode acquireMode, o acquireOptions) *acquisition {
	var notify func(error)
	if o.notify != nil {
		notify = lease.WaitObserver(o.notify)
	}
	return &acquisition{
		holder: h,
		accept: h.addHeld,
		mode:   mode,
		notify: notify,
		since:  time.Now(),
		req: lease.AcquireRequest{
			Key:        key,
			Owner:      h.config.Owner,
			TTL:        max(h.config.TTL, o.atLeast),
			Attributes: o.attributesOr(h.config.Attributes),
			RequestID:  rand.Text(),
			Clock:      h.clock,
		},
	}
}

// run acquires the key. If it fails with an unknown outcome, it has abandoned q.
func (q *acquisition) run(ctx context.Context) (*Lease, error) {
	if q.mode == waitIfHeld {
		leave, err := q.awaitTurn(ctx)
		defer leave()
		if err != nil {
			return nil, err
		}
		q.firstSince = time.Now()
	} else if err := q.holder.awaitCleanup(ctx, q.req.Key); err != nil {
		return nil, err
	}
	for {
		l, err := q.attempt(ctx)
		if err == nil {
			return l, nil
		}
		if ctx.Err() == nil && retry.Unserved(err) {
			q.onWaiting(err)
		}
		if err := q.retryAfter(ctx, err); err != nil {
			if errors.Is(err, lease.ErrOutcomeUnknown) {
				q.abandon(err)
			}
			return nil, err
		}
	}
}

// acquisition is the state of one call that acquires one key.
type acquisition struct {
	holder *Holder
	mode   acquireMode
	// accept turns a grant into a held lease. If it fails, the grant is released.
	accept func(*Lease, grant) error
	// notify is the wait observer, or nil.
	notify func(error)
	// firstSince is when a wait became the holder's first for its key.
	firstSince time.Time
	// req is the request of the next call. The key is granted once for each request ID.
	req      lease.AcquireRequest
	since    time.Time // when the acquisition began
	calledAt time.Time // when the latest call began
	paced    bool      // the store has asked for a delay, and has admitted no call since
	failed   int       // failures in a row
	unknown  error     // the error of the latest call with an unknown outcome, until that is resolved
	// undone is closed when the cleanup after abandon has ended. resolved is then the outcome.
	undone   <-chan struct{}
	resolved error
}

// onWaiting is called with the error of each attempt that does not end the wait.
func (q *acquisition) onWaiting(err error) {
	if q.mode == waitIfHeld {
		q.holder.waiting.report(q.req.Key, err)
		q.warnOfSelfWait(err)
	}
	if q.notify != nil {
		q.notify(err)
	}
}

// attempt calls the store once and returns the granted lease.
func (q *acquisition) attempt(ctx context.Context) (*Lease, error) {
	h := q.holder
	q.calledAt = time.Now()
	if q.mode == waitIfHeld {
		q.req.Wait = h.maxWait()
		q.req.Waited = min(time.Since(q.since), lease.MaxWait)
	}

	t := h.newAttemptObserver(&h.calls.failed)
	q.req.OnAttempt = func(err error) {
		t.onAttempt(err)
		q.onWaiting(err)
	}
	bounded, cancel := context.WithTimeout(ctx, h.config.TTL+q.req.Wait)
	began := h.clock.Monotonic()
	result, err := h.store.Acquire(bounded, q.req)
	cancel()
	t.finished(err)
	if q.paced && (err == nil || lease.CodeOf(err) == lease.CodeHeld) {
		q.paced = false
		h.pacer.Admitted()
	}
	if err != nil {
		return nil, err
	}

	q.unknown = nil
	if q.req.Wait > 0 && result.SentAt == 0 {
		h.untimed.Store(true)
	}
	return q.granted(ctx, grant{call: core.Acquire{Began: began, TTL: q.req.TTL}, result: result})
}

// grant is a successful acquire.
type grant struct {
	call   core.Acquire
	result lease.Result
}

// maxWait returns how long one call may wait.
func (h *Holder) maxWait() time.Duration {
	if h.untimed.Load() {
		return lease.MaxPollFor(h.config.TTL)
	}
	return lease.MaxWait
}

// granted returns the lease that the store has granted, or releases it if it is not accepted.
func (q *acquisition) granted(ctx context.Context, g grant) (*Lease, error) {
	l := q.holder.newLease(g.result.Record)
	err := q.accept(l, g)
	if err == nil {
		return l, nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(releaseGrace, q.holder.config.TTL))
	defer cancel()
	q.holder.releaseLate(ctx, l)
	return nil, fmt.Errorf("acquire %q: %w", l.Key(), err)
}

// errTooLate means that a lease was granted too late to be used.
var errTooLate = errors.New("the grant arrived too late to be used and was released")

// addHeld adds l, which the store has granted, to the leases that are held.
func (h *Holder) addHeld(l *Lease, g grant) (err error) {
	h.step(func(c *core.Core) {
		held := c.Grant(&l.state, g.call, g.result)
		switch {
		case held:
		case c.Draining():
			err = fmt.Errorf("%w: %w", errClosed, lease.ErrUnavailable)
		default:
			record := lease.Record{
				Key:              l.Key(),
				Owner:            l.Owner(),
				Epoch:            l.Epoch(),
				ForgottenAtEpoch: g.result.Record.ForgottenAtEpoch,
			}
			err = fmt.Errorf("%w: %w", errTooLate, &lease.LostError{Record: record})
		}
	})
	return err
}

// retryAfter handles the error of a call. It returns nil when it is time for the next call, and
// otherwise the error that ends the acquisition.
func (q *acquisition) retryAfter(ctx context.Context, err error) error {
	waits := q.mode == waitIfHeld
	held, isHeld := errors.AsType[*lease.HeldError](err)
	restoring, isRestoring := errors.AsType[*lease.RestoringError](err)

	switch {
	case errors.Is(err, errTooLate):
		return q.retryLateGrant(ctx, err)
	case waits && isHeld:
		return q.retryHeld(ctx, held)
	case waits && isRestoring:
		q.onWaiting(err)
		if !retry.Sleep(ctx, q.holder.pollDelay(restoring.Remaining)) {
			return err
		}
		return nil
	case waits && lease.CodeOf(err) == lease.CodeRolledBack: // poll until the cluster is restored
		if !retry.Sleep(ctx, q.holder.pollDelay(time.Second)) {
			return retry.GiveUp(ctx, err, q.unknown)
		}
		return nil
	case lease.RetryAfter(err) > 0:
		return q.retryThrottled(ctx, err)
	default:
		return q.retryFailure(ctx, err)
	}
}

// retryLateGrant is retryAfter for a grant that arrived too late. A wait starts over as a new request.
func (q *acquisition) retryLateGrant(ctx context.Context, err error) error {
	if q.mode != waitIfHeld {
		return err
	}
	if !retry.Sleep(ctx, q.holder.pollDelay(0)) {
		return err
	}
	q.req.RequestID = rand.Text()
	q.failed = 0
	return nil
}

// retryHeld is retryAfter for a wait that has returned while the key is still held.
func (q *acquisition) retryHeld(ctx context.Context, held *lease.HeldError) error {
	q.onWaiting(held)
	again := q.waitAgain(ctx, held.Remaining)
	if !again {
		return fmt.Errorf("%w: %w", held, context.Cause(ctx))
	}
	q.failed = 0
	q.unknown = nil
	return nil
}

// retryThrottled is retryAfter for an error with which the store asks for a delay.
func (q *acquisition) retryThrottled(ctx context.Context, err error) error {
	if errors.Is(err, lease.ErrOutcomeUnknown) {
		q.unknown = err
	}
	q.paced = true
	if !q.holder.pacer.Wait(ctx, err) {
		return retry.GiveUp(ctx, err, q.unknown)
	}
	return nil
}

// retryFailure is retryAfter for all other errors. It backs off after those that are transient.
func (q *acquisition) retryFailure(ctx context.Context, err error) error {
	_, lost := errors.AsType[*lease.LostError](err)
	switch {
	case lost: // the response was lost and the lease has ended, so this holder never held it
		q.req.RequestID = rand.Text()
		q.unknown = nil
	case errors.Is(err, lease.ErrOutcomeUnknown):
		q.unknown = err
	case !errors.Is(err, lease.ErrUnavailable):
		return lease.KeepUnknown(q.unknown, err)
	case errors.Is(err, errClosed) && q.unknown == nil:
		return err
	}

	if ctx.Err() != nil {
		return retry.GiveUp(ctx, err, q.unknown)
	}
	if !retry.Wait(ctx, q.failed) {
		return retry.GiveUp(ctx, err, q.unknown)
	}
	q.failed++
	return nil
}

// waitAgain returns true when it is time to resume a wait: immediately, or after a delay if the
// store did not wait. It returns false if ctx has ended or leaves no time for a response.
func (q *acquisition) waitAgain(ctx context.Context, remaining time.Duration) bool {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < minWait {
		<-ctx.Done()
	}
	if ctx.Err() == nil && time.Since(q.calledAt) < q.req.Wait/2 {
		return retry.Sleep(ctx, q.holder.pollDelay(remaining))
	}
	return ctx.Err() == nil
}

// pollDelay returns the delay before retrying a key that is held for at most remaining.
func (h *Holder) pollDelay(remaining time.Duration) time.Duration {
	return core.Spread(min(remaining, h.config.TTL/4), mathrand.Int64N) + mathrand.N(core.MinRetryDelay)
}
