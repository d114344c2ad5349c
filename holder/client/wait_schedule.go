package client

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file decides when a [wait] sends its next poll, and how long that poll lasts.

// sendDuePoll sends a poll if time and budget allow, and sets the timer for the next. An error ends the wait.
func (w *wait) sendDuePoll(ctx, pollCtx context.Context, next *time.Timer) error {
	length := w.nextLength(ctx)
	tooShort := w.sent > 0 && length < min(minPoll, w.req.Wait)
	if tooShort || length <= 0 {
		if w.inFlight == 0 {
			return errWaitTimedOut
		}
		return nil // the result of an open poll ends the wait
	}

	allowed := w.budget.charge()
	if !allowed {
		next.Reset(budgetInterval)
		return nil
	}
	if err := w.sendPoll(pollCtx, length); err != nil {
		w.noteOpenPolls()
		return retry.GiveUp(ctx, err, w.unknown)
	}

	delay := length * 3 / 4 // so that the polls overlap
	if w.starting {
		delay = min(delay, secondPollAfter)
		w.starting = false
	}
	next.Reset(delay)
	return nil
}

// nextLength returns how long the next poll stays in the queue.
//
// A node that hangs is noticed only when its poll is overdue. To leave time for other nodes, a long poll takes
// at most a third of the time until the deadline of ctx.
func (w *wait) nextLength(ctx context.Context) time.Duration {
	length := min(lease.MaxPollFor(w.req.TTL), time.Until(w.end))
	if w.starting {
		length = min(length, firstPollWait)
	} else if deadline, ok := ctx.Deadline(); ok {
		length = min(length, max(firstPollWait, time.Until(deadline)/3))
	}
	return length.Truncate(time.Millisecond)
}

// scheduleNext moves the timer after r has ended without a grant. Usually a newer poll is already in the queue,
// and nothing changes. Otherwise the leader may have no poll of this wait, and would skip it.
func (w *wait) scheduleNext(ctx context.Context, next *time.Timer, r pollResult) {
	stranded := r.unserved != nil && r.conn.addr == w.sentTo // the newest poll is at a node that does not serve
	superseded := r.number < w.sent && w.sent >= w.firstOfID
	switch {
	case superseded && !stranded: // a newer poll is in flight, or has set the time
	case w.throttled != nil:
		// The cluster has asked for a delay. Put the timer off until the pacer allows a retry.
		w.starting = true
		w.paced = true
		next.Reset(time.Until(w.end))
		rejection := w.throttled
		w.polls.Go(func() { // meanwhile an older poll may be granted
			due := w.client.conns.pacer.Wait(ctx, rejection)
			if due {
				next.Reset(0)
			}
		})
	case w.failures > 0:
		w.starting = true
		next.Reset(w.backoff())
	case w.budget.denied:
		// A poll was held back as a hedge of the open ones. Now that r has ended, it may be allowed.
		next.Reset(0)
	case time.Since(r.began) < r.length/2:
		// The newest poll has ended early, so it was replaced: by a store that keeps the poll that arrived
		// last, or by another caller with the same request ID. Leaders keep the newest, so the polls of
		// one wait cannot replace each other forever.
		next.Reset(secondPollAfter)
	}
}

// backoff returns the delay after a failed poll. With many waits, it grows to the length of a poll,
// or a failing cluster would get ten times the polls of a healthy one.
func (w *wait) backoff() time.Duration {
	waits := time.Duration(w.client.conns.waits.Load())
	shared := min(waits*backoffPerWait, lease.MaxPollFor(w.req.TTL), time.Until(w.end))
	return retry.Doubling(retry.InitialDelay, max(retry.MaxDelay, shared)).Delay(w.failures)
}
