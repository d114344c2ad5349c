package client

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// pollVerdict is the reason why a poll, one of the overlapping requests of a [wait], was not granted.
type pollVerdict int

const (
	verdictHeld        pollVerdict = iota // another owner still holds the key, which is the normal case
	verdictMissedGrant                    // an earlier poll's grant never arrived, and that lease has ended
	verdictThrottled                      // the cluster has reached a limit for now, and asks for a delay
	verdictOverQuota                      // the caller has exceeded a quota, and waiting does not help
	verdictQueueFull                      // the key's queue is full, but an earlier poll may be in it
	verdictRestoring                      // the cluster grants nothing for a while after a restore
	verdictUnknown                        // the poll may have been granted without a response
	verdictUnavailable                    // the poll was not applied
	verdictRejected                       // any other rejection, such as a missing permission
)

// classify returns the verdict for the poll p, which has failed with err.
func (w *wait) classify(p poll, err error) pollVerdict {
	_, held := errors.AsType[*lease.HeldError](err)
	_, lost := errors.AsType[*lease.LostError](err)
	limit, exhausted := errors.AsType[*lease.ExhaustedError](err)
	_, restoring := errors.AsType[*lease.RestoringError](err)
	switch {
	case held:
		return verdictHeld
	case lost && w.generatedID: // recovery needs a new request ID, and one from the caller cannot be replaced
		return verdictMissedGrant
	case exhausted && limit.RetryAfter > 0:
		return verdictThrottled
	case exhausted && limit.Quota != "":
		return verdictOverQuota
	case exhausted && w.polls.hasPredecessor(p.number): // without an earlier poll, a full queue is final
		return verdictQueueFull
	case restoring:
		return verdictRestoring
	case errors.Is(err, lease.ErrOutcomeUnknown):
		return verdictUnknown
	case errors.Is(err, lease.ErrUnavailable):
		return verdictUnavailable
	default:
		return verdictRejected
	}
}

// handleFailure handles a poll that was not granted. Unless its error is final, it schedules the next.
func (w *wait) handleFailure(ctx context.Context, e pollEvent) waitStatus {
	err := w.rpc().explain(w.client.conns, e.conn.addr, e.grpcErr)
	if e.unservedErr != nil { // the node was unavailable, or did not respond
		w.notify(&retry.AttemptError{Addr: e.conn.addr, Err: e.unservedErr})
	}

	switch verdict := w.classify(e.poll, err); verdict {
	case verdictRejected:
		finalErr := w.handleRejection(e, err)
		return waitFailed(finalErr)
	case verdictHeld:
		w.handleHeld(e, err)
	default:
		w.outcome.noteFailed(e.number, verdict, err)
		w.recoverFrom(e, verdict, err)
	}
	w.scheduleNext(ctx, e)
	return w.statusWithoutGrant()
}

// recoverFrom prepares the wait for continuing after the failed poll e. [wait.scheduleNext] chooses the delay.
func (w *wait) recoverFrom(e pollEvent, verdict pollVerdict, err error) {
	switch verdict {
	case verdictMissedGrant:
		w.req.RequestID = rand.Text() // the cluster grants a key only once per ID
		w.polls.beginNewID()
	case verdictThrottled, verdictRestoring:
		w.notify(err)
	case verdictOverQuota: // not final, because a poll in flight may still be granted
		w.stopSending()
	case verdictUnknown, verdictUnavailable:
		w.client.conns.noteFailure(e.conn.addr, e.grpcErr) // steers the next poll to another node
	}
}

// stopSending prevents further polls, by moving the end of the wait to now. The result then comes from a poll in
// flight, or else from [wait.finalAcquire].
func (w *wait) stopSending() { w.endsAt = time.Now() }

func (w *wait) handleHeld(e pollEvent, err error) {
	held, _ := errors.AsType[*lease.HeldError](err)
	w.client.conns.noteResponse(e.conn.addr, wire.LeaderOf(e.grpcErr))
	w.noteAdmitted() // the cluster took this poll, so any overload is easing
	w.outcome.noteHeld(e.number, held)
	w.notify(held)
}

// handleRejection returns the error that ends the wait. If the wait has reached the queue, another of its polls may
// still be granted, so the error must not claim that nothing was applied.
func (w *wait) handleRejection(e pollEvent, err error) error {
	w.client.conns.noteResponse(e.conn.addr, wire.LeaderOf(e.grpcErr))
	if w.outcome.wasQueued() {
		w.outcome.noteAbandoned(w.polls.inFlight)
	}
	return lease.KeepUnknown(w.outcome.unknownErr, err)
}

// notify passes the error of a poll to the caller's OnAttempt(), while the wait continues.
func (w *wait) notify(err error) {
	if w.req.OnAttempt != nil {
		w.req.OnAttempt(err)
	}
}
