package holder

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file acquires one key. Each Acquire or Await creates an [acquisition], whose run method alternates
// between two steps: attempt() calls the store, and retryAfter() decides from the error whether and when to call it
// again (acquire_retry.go).
//
// The calls share a request ID. The store grants a key at most once per ID, and returns the same grant to a
// retry. That matters when a call has an "unknown outcome": it got no response, but may have been granted.

// Acquire acquires key, or fails immediately if it is held; use [Holder.Await] to wait. While the
// store is unreachable, it retries until ctx ends. It also retries a [*lease.ExhaustedError] that
// has a RetryAfter, after that delay. Retries share a request ID, so the key is granted only once.
//
// Errors:
//
//   - [*lease.HeldError]: the key is held, possibly by this holder.
//   - [*lease.LostError]: the grant arrived after the lease's local deadline, and was released.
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

// acquireForCaller implements Acquire and Await.
func (h *Holder) acquireForCaller(
	ctx context.Context, key string, mode acquireMode, options []AcquireOption,
) (*Lease, error) {
	var o acquireOptions
	for _, option := range options {
		option(&o)
	}
	l, err := h.acquire(ctx, key, mode, o)
	if err == nil {
		l.keepFor(o.atLeast) // see WithAtLeast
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
// The gRPC client retries and waits within a call, but [lease.Store] does not require that. So the holder also retries,
// and resumes a wait that ends early.
func (h *Holder) acquire(ctx context.Context, key string, mode acquireMode, o acquireOptions) (*Lease, error) {
	if err := o.validate(key, mode); err != nil {
		return nil, err
	}
	endAcquiring := h.startAcquiring() // makes Shutdown wait for this call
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

	if o.slots != nil { // see WithSlots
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
		holder:  h,
		accept:  h.addHeld,
		mode:    mode,
		notify:  notify,
		beganAt: time.Now(),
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

// run acquires the key. If it fails with an unknown outcome, it leaves a background task that releases any
// grant; see abandon.go.
func (q *acquisition) run(ctx context.Context) (*Lease, error) {
	// Earlier calls of this holder for the key go first. Await queues behind the other waiters. Acquire waits
	// until any grant that an earlier call has abandoned is released.
	if q.mode == waitIfHeld {
		leave, err := q.awaitTurn(ctx)
		defer leave()
		if err != nil {
			return nil, err
		}
		q.headOfQueueSince = time.Now()
	} else if err := q.holder.awaitCleanup(ctx, q.req.Key); err != nil {
		return nil, err
	}

	for {
		l, err := q.attempt(ctx)
		if err == nil {
			return l, nil
		}
		if ctx.Err() == nil && retry.Unserved(err) {
			q.reportStillWaiting(err)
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
	// headOfQueueSince is when this call reached the head of the holder's queue for the key.
	headOfQueueSince time.Time
	// req is the request of the next call. The key is granted once for each request ID.
	req        lease.AcquireRequest
	beganAt    time.Time // when the acquisition began
	calledAt   time.Time // when the latest call began
	throttled  bool      // the store has asked for a delay, and has processed no call since
	failures   int       // in a row, for the backoff
	unknownErr error     // the error of the latest call with an unknown outcome, until that is resolved

	// [acquisition.abandon] sets these. cleanupDone is closed when its background task has ended, and resolvedErr is
	// then the final error of the acquisition.
	cleanupDone <-chan struct{}
	resolvedErr error
}

// reportStillWaiting passes the error of an attempt that does not end the wait to the holder's other waiters for the
// key, and to the caller's observer.
func (q *acquisition) reportStillWaiting(err error) {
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
		q.req.Waited = min(time.Since(q.beganAt), lease.MaxWait) // keeps its place in the store's queue
	}

	observer := h.newAttemptObserver(&h.calls.failed)
	q.req.OnAttempt = func(err error) {
		observer.onAttempt(err)
		q.reportStillWaiting(err)
	}
	callCtx, cancel := context.WithTimeout(ctx, h.config.TTL+q.req.Wait)
	began := h.clock.Monotonic()
	result, err := h.store.Acquire(callCtx, q.req)
	cancel()
	observer.finished(err)
	if q.throttled && (err == nil || lease.CodeOf(err) == lease.CodeHeld) {
		q.throttled = false
		h.pacer.Admitted() // the overload is easing, so other acquires may retry sooner
	}
	if err != nil {
		return nil, err
	}

	q.unknownErr = nil
	if q.req.Wait > 0 && result.SentAt == 0 {
		h.storeOmitsSentAt.Store(true) // see maxWait
	}
	return q.acceptOrRelease(ctx, grant{call: core.Acquire{Began: began, TTL: q.req.TTL}, result: result})
}

// grant is a successful acquire.
type grant struct {
	call   core.Acquire
	result lease.Result
}

// maxWait returns how long one call may wait.
//
// A lease counts from when the granted request was sent, which the store reports as SentAt. If it does not, the
// lease must count from the start of the call. A grant after a long wait would then be expired on arrival, so
// each call waits for only a fraction of the TTL.
func (h *Holder) maxWait() time.Duration {
	if h.storeOmitsSentAt.Load() {
		return lease.MaxPollFor(h.config.TTL)
	}
	return lease.MaxWait
}

// acceptOrRelease returns the lease that the store has granted, or releases it if it is not accepted.
func (q *acquisition) acceptOrRelease(ctx context.Context, g grant) (*Lease, error) {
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

// errTooLate means that a lease was already past its local deadline when the grant arrived.
var errTooLate = errors.New("the grant arrived too late to be used and was released")

// addHeld starts to hold and renew l, which the store has granted. It fails if the holder is shutting down, or
// if the lease is already past its deadline.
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
