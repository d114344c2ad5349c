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

// This file interprets the polls of a [wait] that end without a grant, and builds the error of a wait that
// fails.
//
// A wait is an Acquire that waits for its key. It sends each poll before the previous one ends, so that it
// never leaves the key's queue. Several polls can thus be in flight, and their results can arrive in any order.
// They are numbered from 1, and share a request ID, for which the cluster grants the key at most once.
//
// A wait may say that the key was not granted only if that is certain. It decides from these fields:
//
//	inFlight         how many polls are awaiting their response; any of them may still be granted
//	unknownErr       the error of a poll that may have been granted without a response, or nil
//	lastUnknownPoll  the number of the newest such poll
//	lastHeldErr      the latest response that the key is held, or nil
//	failures         how many polls have failed since that response
//	throttleErr      the latest result, if it was a rejection with a retry delay, or nil

// handleFailure handles the result r of a poll that was not granted. It returns nil if the wait continues, and
// otherwise the error that ends it.
func (w *wait) handleFailure(r pollResult) error {
	conns := w.client.conns
	err := w.rpc().explain(conns, r.conn.addr, r.grpcErr) // as an error of package lease
	if r.unservedErr != nil {
		w.notify(&retry.AttemptError{Addr: r.conn.addr, Err: r.unservedErr})
	}

	w.throttleErr = nil
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		w.handleHeld(r, held)
		return nil
	}

	_, lost := errors.AsType[*lease.LostError](err)
	limit, exhausted := errors.AsType[*lease.ExhaustedError](err)
	_, restoring := errors.AsType[*lease.RestoringError](err)
	switch {
	case lost && w.generatedID:
		// An earlier poll was granted, but its response never arrived, and that lease has ended unused. The
		// request ID cannot be granted again. The client chose it, not the caller, so it can choose a new one.
		w.req.RequestID = rand.Text()
		w.firstPollOfID = w.lastPoll + 1 // the results of earlier polls are ignored from now on
		w.unknownErr = nil
	case exhausted && limit.RetryAfter > 0:
		// The cluster has reached a limit for now. scheduleNext sees throttleErr, and delays the next poll.
		w.throttleErr = err
		w.notify(err)
	case exhausted && limit.Quota != "":
		// The caller has exceeded a quota, and waiting does not help. But another poll may still be granted, so do not
		// return this error. Let the wait time out now instead, so that a final acquire finds out; see [wait.timedOut].
		w.endsAt = time.Now()
	case exhausted && r.number > w.firstPollOfID:
		// The key's queue is full. This is not the wait's first poll, so an earlier one may have a place. Retry.
	case restoring:
		// The cluster grants nothing for a while after a restore from a backup. Retry.
		w.notify(err)
	case errors.Is(err, lease.ErrOutcomeUnknown):
		w.unknownErr = err
		w.lastUnknownPoll = max(w.lastUnknownPoll, r.number)
		conns.noteFailure(r.conn.addr, r.grpcErr) // steers the next poll to another node
	case errors.Is(err, lease.ErrUnavailable):
		conns.noteFailure(r.conn.addr, r.grpcErr)
	default:
		// Any other rejection, such as a missing permission, ends the wait. An earlier "held" response shows that the
		// wait has reached the queue, so another of its polls may still be granted. KeepUnknown() then avoids an error
		// that claims that nothing was applied.
		conns.noteResponse(r.conn.addr, wire.LeaderOf(r.grpcErr))
		if w.lastHeldErr != nil {
			w.noteOpenPolls()
		}
		return lease.KeepUnknown(w.unknownErr, err)
	}
	w.failures++
	return nil
}

// handleHeld handles the normal end of a poll: another owner still holds the key.
func (w *wait) handleHeld(r pollResult, held *lease.HeldError) {
	w.client.conns.noteResponse(r.conn.addr, wire.LeaderOf(r.grpcErr))
	w.noteAdmitted() // the cluster took this poll, so any overload is easing
	w.failures = 0
	w.lastHeldErr = held
	// If an earlier poll had been granted, r would have returned that grant. So "held" for poll 5 settles a
	// lost response to poll 4, but says nothing about poll 6.
	if r.number >= w.lastUnknownPoll {
		w.unknownErr = nil
	}
	w.notify(held)
}

// notify passes the error of a poll to the caller's OnAttempt(), while the wait continues.
func (w *wait) notify(err error) {
	if w.req.OnAttempt != nil {
		w.req.OnAttempt(err)
	}
}

// noteOpenPolls makes the outcome unknown if the wait ends with a poll that may be granted.
func (w *wait) noteOpenPolls() {
	if w.unknownErr == nil && w.inFlight > 0 {
		w.unknownErr = fmt.Errorf("%s: another poll was still in the queue: %w",
			w.rpc().operation, lease.ErrOutcomeUnknown)
	}
}

// timedOut returns the error of a wait whose time is up. That is "held" if the last response said so, and
// nothing is in doubt. Otherwise it is errWaitTimedOut, at which [Client.wait] settles the outcome with one
// ordinary acquire under the same request ID.
func (w *wait) timedOut() error {
	if w.lastHeldErr == nil || w.failures > 0 || w.unknownErr != nil {
		return errWaitTimedOut
	}
	return w.lastHeldErr
}

// canceled returns the error of a wait whose context has ended. The polls that were interrupted still count in
// w.inFlight, and make the outcome unknown. If there are none, the error says why the wait did not have the
// key.
func (w *wait) canceled(ctx context.Context) error {
	operation := operationOf(lease.OpAcquire, w.req.Key)
	cause := context.Cause(ctx)
	lastUnserved := w.lastUnservedErr.Load() // the error of the latest poll that no node served, or nil
	switch {
	case w.unknownErr != nil || w.inFlight > 0:
		err := fmt.Errorf("%s: canceled while waiting: %w: %w", operation, lease.ErrOutcomeUnknown, cause)
		if lastUnserved != nil {
			return &retry.LastAttemptError{Err: err, Latest: *lastUnserved}
		}
		return err
	case w.lastHeldErr != nil && w.failures == 0:
		return fmt.Errorf("%w: %w", w.lastHeldErr, cause)
	case w.throttleErr != nil:
		return retry.GiveUp(ctx, w.throttleErr, nil)
	case lastUnserved != nil && errors.Is(*lastUnserved, lease.ErrUnavailable):
		return retry.GiveUp(ctx, *lastUnserved, nil)
	default:
		return fmt.Errorf("%s: %w: %w", operation, lease.ErrUnavailable, cause)
	}
}
