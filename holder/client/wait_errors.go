package client

import (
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
	verdictQueueFull                      // but an earlier poll may have a place in the queue
	verdictRestoring                      // the cluster grants nothing for a while after a restore
	verdictUnknown                        // the poll may have been granted without a response
	verdictUnavailable                    // the poll was not applied
	verdictRejected                       // for any other reason, such as a missing permission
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
	case lost && w.generatedID: // with the caller's own request ID, this is final
		return verdictMissedGrant
	case exhausted && limit.RetryAfter > 0:
		return verdictThrottled
	case exhausted && limit.Quota != "":
		return verdictOverQuota
	case exhausted && w.polls.hasPredecessor(p.number):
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

// handleFailure handles a poll that was not granted. It returns nil if the wait continues, and otherwise the error
// that ends it.
func (w *wait) handleFailure(e pollEvent) error {
	conns := w.client.conns
	err := w.rpc().explain(conns, e.conn.addr, e.grpcErr) // as an error of package lease
	if e.unservedErr != nil {
		w.notify(&retry.AttemptError{Addr: e.conn.addr, Err: e.unservedErr})
	}

	switch w.classify(e.poll, err) {
	case verdictHeld:
		w.handleHeld(e, err)
	case verdictMissedGrant:
		w.outcome.noteMissedGrant()
		w.req.RequestID = rand.Text() // the cluster grants a key only once per ID
		w.polls.beginNewID()
	case verdictThrottled:
		w.outcome.noteThrottled(err)
		w.notify(err)
	case verdictOverQuota:
		// Another poll may still be granted, so do not return err. Stop polling, and let [wait.finalAcquire] find out.
		w.outcome.noteFailure()
		w.endsAt = time.Now()
	case verdictQueueFull:
		w.outcome.noteFailure()
	case verdictRestoring:
		w.outcome.noteFailure()
		w.notify(err)
	case verdictUnknown:
		w.outcome.noteUnknown(e.number, err)
		conns.noteFailure(e.conn.addr, e.grpcErr) // steers the next poll to another node
	case verdictUnavailable:
		w.outcome.noteFailure()
		conns.noteFailure(e.conn.addr, e.grpcErr)
	case verdictRejected:
		return w.handleRejection(e, err)
	}
	return nil
}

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
