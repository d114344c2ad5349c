package holder

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// acquisition is the state of one Acquire or Await of one key. Acquire enters at try, and Await at await. Both run
// attemptLoop, which calls the store (the cluster) until it grants the key, and then starts to hold the lease.
//
// All those calls share a request ID. The store grants a key at most once per ID, and returns the same grant to a
// retry. So if a call gets no response, a retry can find out whether it was granted.
type acquisition struct {
	holder *Holder
	mode   acquireMode
	req    lease.AcquireRequest      // for the next call
	accept func(*Lease, grant) error // turns a grant into a held lease; if it fails, the grant is released
	notify func(error)               // the caller's callback from [WithWaitObserver], or nil

	unsupervised bool // see [acquireOptions]

	beganAt          time.Time
	headOfQueueSince time.Time   // when await's turn came
	retries          retryState  // the backoff, and whether an earlier call may have been granted
	abandoned        abandonment // set by abandon
}

func (h *Holder) newAcquisition(key string, o acquireOptions) *acquisition {
	var notify func(error)
	if o.notify != nil {
		notify = protocol.WaitObserver(o.notify)
	}
	return &acquisition{
		holder:       h,
		accept:       h.addHeld,
		notify:       notify,
		beganAt:      time.Now(),
		unsupervised: o.unsupervised,
		req: lease.AcquireRequest{
			Key:        key,
			Owner:      h.config.Owner,
			TTL:        max(h.config.TTL, o.atLeast), // see WithAtLeast
			Attributes: o.attributesOr(h.config.Attributes),
			RequestID:  rand.Text(),
			Clock:      h.clock,
		},
	}
}

// try acquires the key, or fails if it is held.
func (q *acquisition) try(ctx context.Context) (*Lease, error) {
	q.mode = failIfHeld
	// If this holder is still releasing an abandoned grant of the key, wait for that, or the key would seem held.
	if err := q.holder.awaitCleanup(ctx, q.req.Key); err != nil {
		return nil, err
	}
	return q.attemptLoop(ctx)
}

// await waits for the key. If several callers of this holder wait for one key, they queue locally, and only the first
// calls the store.
func (q *acquisition) await(ctx context.Context) (*Lease, error) {
	q.mode = waitIfHeld
	leave, err := q.holder.waiting.awaitTurn(ctx, q.req.Key, q.notify)
	if err != nil {
		return nil, err
	}
	defer leave()
	q.headOfQueueSince = time.Now()
	return q.attemptLoop(ctx)
}

// attemptLoop calls the store until the key is granted or an error is final.
func (q *acquisition) attemptLoop(ctx context.Context) (*Lease, error) {
	for {
		l, err := q.attempt(ctx)
		if err == nil {
			return l, nil
		}
		if ctx.Err() == nil && retry.Unserved(err) { // no node has given a definite response
			q.reportAttempt(err)
		}
		if err := q.awaitRetry(ctx, err); err != nil {
			if errors.Is(err, lease.ErrOutcomeUnknown) {
				q.abandon(err) // the key may have been granted, so a background task finds out and releases it
			}
			return nil, err
		}
	}
}

// reportAttempt tells the caller why an attempt did not get the key. An Await also tells the holder's other waiters
// for the key, which send no requests of their own.
func (q *acquisition) reportAttempt(err error) {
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
	q.retries.noteCall()
	if q.mode == waitIfHeld {
		q.prepareToWait()
	}

	g, err := q.callStore(ctx)
	err = q.retries.noteResult(err)
	if err != nil {
		return nil, err
	}

	q.retries.resolveUnknown() // if an earlier call was granted, this is the same grant
	if q.req.Wait > 0 {
		h.detectMissingSentAt(g.result)
	}
	return q.acceptOrRelease(ctx, g)
}

// prepareToWait makes the next call wait in the queue for the key.
func (q *acquisition) prepareToWait() {
	q.req.Wait = q.holder.maxWait()
	q.req.Waited = min(time.Since(q.beganAt), lease.MaxWait) // keeps its place in the store's queue
}

// callStore sends q.req, and reports the failures that the store retries within the call.
func (q *acquisition) callStore(ctx context.Context) (grant, error) {
	h := q.holder
	observer := h.newAttemptObserver(&h.calls.failed) // counts failed attempts
	req := q.req
	req.OnAttempt = func(err error) {
		observer.onAttempt(err)
		q.reportAttempt(err)
	}
	callCtx, cancel := context.WithTimeout(ctx, h.config.TTL+q.req.Wait)
	began := h.clock.Monotonic()
	result, err := h.store.Acquire(retry.For(callCtx, retry.PurposeAfter(q.retries.lastErr)), req)
	cancel()
	observer.finished(err)
	call := core.Acquire{Began: began, TTL: q.req.TTL, Unsupervised: q.unsupervised}
	return grant{call: call, result: result}, err
}

// grant is a successful acquire.
type grant struct {
	call   core.Acquire // when the call began, and the TTL that it requested
	result lease.Result
}

// maxWait returns how long one call may wait.
//
// A waiting call sends one request after another, and its lease counts from when the granted request was sent. The
// store normally reports that time as SentAt. If it does not, the lease must count from the start of the call. With a
// TTL of 10 s, a grant after a wait of 20 s would then be expired on arrival. So at such a store, each call waits for
// at most a quarter of the TTL.
func (h *Holder) maxWait() time.Duration {
	if h.storeOmitsSentAt.Load() {
		return protocol.MaxPollFor(h.config.TTL)
	}
	return lease.MaxWait
}

// detectMissingSentAt learns from the grant of a waiting call whether the store is of the kind that omits SentAt.
func (h *Holder) detectMissingSentAt(granted lease.Result) {
	if granted.SentAt == 0 {
		h.storeOmitsSentAt.Store(true)
	}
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
//
// The core is the holder's state machine, and h.step gives access to it under the holder's mutex.
func (h *Holder) addHeld(l *Lease, g grant) (err error) {
	h.step(func(c *core.Core) {
		held := c.Grant(&l.state, g.call, g.result)
		switch {
		case held: // err stays nil
		case c.Draining(): // Shutdown or Close has begun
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
