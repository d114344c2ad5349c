package client

import (
	"crypto/rand"
	"errors"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A caller that waits for a held key sends a series of overlapping acquire requests, its "polls"; see [wait]. They
// share one request ID, which keeps the caller's place in the key's queue at the leader. This file handles a poll that
// returns without the key. Most such errors do not end the wait.

// pollVerdict is the reason why a poll was not granted.
type pollVerdict int

const (
	verdictHeld        pollVerdict = iota // another owner still holds the key, which is the normal case
	verdictMissedGrant                    // an earlier poll's grant never arrived, and that lease has ended
	verdictThrottled                      // the cluster has reached a limit for now, and asks for a delay
	verdictOverQuota                      // the caller has exceeded a quota, and waiting does not help
	verdictQueueFull                      // the key's queue is full, but an earlier poll may be in it
	verdictRestoring                      // the cluster grants nothing for a while after a restore
	verdictDenied                         // the caller has lost its access, but an earlier poll may be in the queue
	verdictUnknown                        // the poll may have been granted without a response
	verdictUnavailable                    // the poll was not applied
	verdictRejected                       // any other rejection
)

// classify returns the verdict for the poll p, which has failed with err.
func (w *wait) classify(p poll, err error) pollVerdict {
	_, held := errors.AsType[*lease.HeldError](err)
	_, lost := errors.AsType[*lease.LostError](err)
	limit, exhausted := errors.AsType[*lease.ExhaustedError](err)
	_, restoring := errors.AsType[*lease.RestoringError](err)
	denied := lease.CodeOf(err) == lease.CodeForbidden || lease.CodeOf(err) == lease.CodeUnauthenticated
	switch {
	case held:
		return verdictHeld
	case lost && w.generatedID:
		// This request ID was granted before, and cannot be granted again. The wait can go on under a new ID, unless
		// the caller has chosen the ID.
		return verdictMissedGrant
	case exhausted && limit.RetryAfter > 0:
		return verdictThrottled
	case exhausted && limit.Quota != "":
		return verdictOverQuota
	case exhausted && w.polls.hasPredecessor(p.number): // for a first poll, a full queue is verdictRejected
		return verdictQueueFull
	case restoring:
		return verdictRestoring
	case denied && w.outcome.wasQueued():
		return verdictDenied
	case errors.Is(err, lease.ErrOutcomeUnknown):
		return verdictUnknown
	case errors.Is(err, lease.ErrUnavailable):
		return verdictUnavailable
	default:
		return verdictRejected
	}
}

// handleFailure handles a poll that was not granted. A verdictRejected ends the wait. After any other verdict, it
// schedules the next poll.
func (w *wait) handleFailure(e pollEvent) waitStatus {
	err := w.rpc().explain(w.client.conns, e.conn.addr, e.grpcErr) // the gRPC error, translated for the caller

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
	w.scheduleNext(e)
	return w.statusWithoutGrant()
}

// recoverFrom prepares the wait for continuing after the failed poll e. [wait.scheduleNext] chooses the delay.
func (w *wait) recoverFrom(e pollEvent, verdict pollVerdict, err error) {
	switch verdict {
	case verdictMissedGrant:
		w.req.RequestID = rand.Text() // the cluster grants a key only once per ID
		w.polls.beginNewID()
	case verdictThrottled, verdictRestoring:
		w.client.conns.noteResponse(e.conn.link, wire.LeaderOf(e.grpcErr))
		w.notify(err)
	case verdictOverQuota: // more polls are pointless, but a poll in flight may still be granted
		w.stopSending()
	case verdictDenied: // canceling a poll in flight would make the outcome unknown, and so hide the reason
		w.client.conns.noteResponse(e.conn.link, wire.LeaderOf(e.grpcErr))
		w.stopSending()
	case verdictUnknown, verdictUnavailable:
		w.client.conns.noteFailure(e.conn.link, e.grpcErr) // steers the next poll to another node
	}
}

// stopSending prevents further polls, by moving the end of the wait to now. The result then comes from a poll in
// flight, or else from a denial or [wait.finalAcquire].
func (w *wait) stopSending() { w.endsAt = time.Now() }

// handleHeld handles the normal result of a poll: another owner still holds the key.
func (w *wait) handleHeld(e pollEvent, err error) {
	held, _ := errors.AsType[*lease.HeldError](err)
	w.client.conns.noteResponse(e.conn.link, wire.LeaderOf(e.grpcErr))
	w.client.conns.stand()
	w.outcome.noteHeld(e.number, held)
	w.notify(held)
}

// handleRejection returns the error that ends the wait after the rejection err. If the wait has reached the key's
// queue, another of its polls may still be granted there. The error then says that the outcome is unknown, because err
// would claim that nothing was applied.
func (w *wait) handleRejection(e pollEvent, err error) error {
	w.client.conns.noteResponse(e.conn.link, wire.LeaderOf(e.grpcErr))
	if w.outcome.wasQueued() {
		w.outcome.noteAbandoned(w.polls.inFlight) // sets unknownErr if any poll is in flight
	}
	return protocol.KeepUnknown(w.outcome.unknownErr, err)
}

// notify passes the error of a poll to the caller's OnAttempt(), while the wait continues.
func (w *wait) notify(err error) {
	if w.req.OnAttempt != nil {
		w.req.OnAttempt(err)
	}
}
