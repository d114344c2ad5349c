package client

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// A [wait] is an Acquire that waits for its key. It sends a series of requests, called polls, each of which the leader
// keeps in the key's queue for the poll's "length". This file decides when to send the next, and its length.
//
// The leader skips a waiter that has no poll in the queue, so polls overlap: one of 2 s is followed by the next after
// 1.5 s. The new poll replaces the old one, which returns "held". At the start and after a failure, w.beginsQuickPair
// is set, and the next poll follows after only 10 ms, so that the first of this "quick pair" returns at once, and the
// caller learns who holds the key.
//
// The event loop in wait.go calls sendDuePoll when pollTimer fires, and scheduleNext when a poll ends without a
// grant. Polls are numbered from 1, and w.lastPoll is the number of the newest. The wait's time is up at w.endsAt.

// sendDuePoll sends a poll, and sets the timer for the next. An error ends the wait. The poll runs under pollCtx, while
// the caller's ctx has the deadline that limits its length.
func (w *wait) sendDuePoll(ctx, pollCtx context.Context, pollTimer *time.Timer) error {
	length := w.nextLength(ctx)
	// Near w.endsAt, another poll is not worth sending. The first is sent however short it is.
	tooShort := w.lastPoll > 0 && length < min(minPoll, w.req.Wait)
	if tooShort || length <= 0 {
		if w.inFlight == 0 {
			return errWaitTimedOut
		}
		return nil // the result of an open poll ends the wait
	}

	// Do not pile polls onto a slow cluster. Unless responses arrive on time, an overlapping poll costs a token (see
	// [pollBudget]). If there is none, try again later.
	allowed := w.budget.charge()
	if !allowed {
		pollTimer.Reset(budgetInterval)
		return nil
	}
	if err := w.sendPoll(pollCtx, length); err != nil {
		w.noteOpenPolls() // sets w.unknownErr if a poll in flight may still be granted
		return retry.GiveUp(ctx, err, w.unknownErr)
	}

	delay := length * 3 / 4 // so that the polls overlap
	if w.beginsQuickPair {
		delay = min(delay, secondPollAfter)
		w.beginsQuickPair = false
	}
	pollTimer.Reset(delay)
	return nil
}

// nextLength returns how long the next poll stays in the queue.
//
// A node that hangs is noticed only when its poll is overdue. To leave time for other nodes, a long poll takes
// at most a third of the time until the deadline of ctx.
func (w *wait) nextLength(ctx context.Context) time.Duration {
	length := min(lease.MaxPollFor(w.req.TTL), time.Until(w.endsAt))
	if w.beginsQuickPair {
		length = min(length, firstPollWait)
	} else if deadline, ok := ctx.Deadline(); ok {
		length = min(length, max(firstPollWait, time.Until(deadline)/3))
	}
	return length.Truncate(time.Millisecond)
}

// scheduleNext moves the timer after the poll r has ended without a grant. Usually a newer poll is already in
// the queue, and nothing changes.
func (w *wait) scheduleNext(ctx context.Context, pollTimer *time.Timer, r pollResult) {
	// A newer poll does not help if it went to the node that has just failed to serve r, or if it has a request ID that
	// the wait has since replaced. w.firstPollOfID is the first poll with the current ID.
	lastPollIsStranded := r.unservedErr != nil && r.conn.addr == w.lastPollAddr
	lastPollHasCurrentID := w.lastPoll >= w.firstPollOfID
	hasNewerPoll := r.number < w.lastPoll && lastPollHasCurrentID
	switch {
	case hasNewerPoll && !lastPollIsStranded: // the timer is already set for that poll
	case w.throttleErr != nil:
		// The cluster has rejected r and asked for a delay. The client's pacer spaces such retries over all its
		// waits. Put the timer off, and fire it when the pacer allows. That takes a goroutine, because the event
		// loop must stay free to receive the grant of an older poll.
		w.beginsQuickPair = true
		w.awaitsAdmission = true // tell the pacer when a poll gets through again
		pollTimer.Reset(time.Until(w.endsAt))
		rejection := w.throttleErr
		w.polls.Go(func() {
			due := w.client.conns.pacer.Wait(ctx, rejection)
			if due {
				pollTimer.Reset(0)
			}
		})
	case w.failures > 0: // r has failed, rather than returned "held"
		w.beginsQuickPair = true
		pollTimer.Reset(w.backoff())
	case w.budget.denied:
		// The budget denied a poll while r was open. Now that r has ended, that poll may be allowed.
		pollTimer.Reset(0)
	case time.Since(r.began) < r.length/2:
		// r is the newest poll, yet it returned "held" early. So another request has replaced it: an older poll
		// that arrived out of order, or a caller with the same request ID. The wait may now have no poll in the
		// queue, so send one soon.
		pollTimer.Reset(secondPollAfter)
	}
}

// backoff returns the delay after a failed poll. It doubles with each failure, normally up to 500 ms.
//
// A healthy wait polls only every few seconds, so thousands of waits that retry that fast would flood a failing
// cluster. The limit therefore grows by 5 ms for each wait of the client, to 2 s for 400, but not beyond the
// length of a poll.
func (w *wait) backoff() time.Duration {
	waits := time.Duration(w.client.conns.waits.Load())
	scaledLimit := min(waits*backoffPerWait, lease.MaxPollFor(w.req.TTL), time.Until(w.endsAt))
	return retry.Doubling(retry.InitialDelay, max(retry.MaxDelay, scaledLimit)).Delay(w.failures)
}
