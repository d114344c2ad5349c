package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file interprets the polls of a [wait] that end without a grant, and builds the error of a wait
// that fails.

// handleFailure handles a poll that was not granted. It returns an error if that ends the wait.
func (w *wait) handleFailure(r pollResult) error {
	conns := w.client.conns
	err := w.rpc().explain(conns, r.conn.addr, r.failed)
	if r.unserved != nil {
		w.notify(&retry.AttemptError{Addr: r.conn.addr, Err: r.unserved})
	}

	w.throttled = nil
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		w.handleHeld(r, held)
		return nil
	}

	_, lost := errors.AsType[*lease.LostError](err)
	limit, exhausted := errors.AsType[*lease.ExhaustedError](err)
	_, restoring := errors.AsType[*lease.RestoringError](err)
	switch {
	case lost && w.ownRequestID:
		// A poll was granted, but its response was lost and the lease has ended, so the caller
		// never held it. Continue with a new ID; the time waited preserves the queue position.
		w.req.RequestID = rand.Text()
		w.firstOfID = w.sent + 1
		w.unknown = nil
	case exhausted && limit.RetryAfter > 0:
		w.throttled = err
		w.notify(err)
	case exhausted && limit.Quota != "":
		// Waiting does not help, but an open poll may be granted. The final call resolves the
		// outcome.
		w.end = time.Now()
	case exhausted && r.number > w.firstOfID:
	// The queue was full for a moment, and has an earlier poll of this wait.
	case restoring: // transient
		w.notify(err)
	case errors.Is(err, lease.ErrOutcomeUnknown):
		w.unknown = err
		w.unknownPoll = max(w.unknownPoll, r.number)
		conns.noteFailure(r.conn.addr, r.failed)
	case errors.Is(err, lease.ErrUnavailable):
		conns.noteFailure(r.conn.addr, r.failed)
	default:
		conns.noteResponse(r.conn.addr, wire.LeaderOf(r.failed))
		if w.held != nil {
			w.noteOpenPolls()
		}
		return lease.KeepUnknown(w.unknown, err)
	}
	w.failures++
	return nil
}

// handleHeld handles the normal end of a poll: the key is still held. No earlier poll was granted either.
func (w *wait) handleHeld(r pollResult, held *lease.HeldError) {
	w.client.conns.noteResponse(r.conn.addr, wire.LeaderOf(r.failed))
	w.noteAdmitted()
	w.failures = 0
	w.held = held
	if r.number >= w.unknownPoll {
		w.unknown = nil
	}
	w.notify(held)
}

// notify reports an attempt that does not end the call to the caller.
func (w *wait) notify(err error) {
	if w.req.OnAttempt != nil {
		w.req.OnAttempt(err)
	}
}

// noteOpenPolls makes the outcome unknown if the wait ends with a poll that may be granted.
func (w *wait) noteOpenPolls() {
	if w.unknown == nil && w.inFlight > 0 {
		w.unknown = fmt.Errorf("%s: another poll was still in the queue: %w",
			w.rpc().operation, lease.ErrOutcomeUnknown)
	}
}

// timedOut returns the error of a wait that is over.
func (w *wait) timedOut() error {
	if w.held == nil || w.failures > 0 || w.unknown != nil {
		return errWaitTimedOut
	}
	return w.held
}

// canceled returns the error of a wait whose context has ended. It is called after all polls have
// returned. One that was in flight may have been granted; the cluster then releases the lease.
func (w *wait) canceled(ctx context.Context) error {
	operation := operationOf(lease.OpAcquire, w.req.Key)
	cause := context.Cause(ctx)
	latest := w.unserved.Load()
	switch {
	case w.unknown != nil || w.inFlight > 0:
		err := fmt.Errorf("%s: canceled while waiting: %w: %w", operation, lease.ErrOutcomeUnknown, cause)
		if latest != nil {
			return &retry.LastAttemptError{Err: err, Latest: *latest}
		}
		return err
	case w.held != nil && w.failures == 0:
		return fmt.Errorf("%w: %w", w.held, cause)
	case w.throttled != nil:
		return retry.GiveUp(ctx, w.throttled, nil)
	case latest != nil && errors.Is(*latest, lease.ErrUnavailable):
		return retry.GiveUp(ctx, *latest, nil)
	default:
		return fmt.Errorf("%s: %w: %w", operation, lease.ErrUnavailable, cause)
	}
}
