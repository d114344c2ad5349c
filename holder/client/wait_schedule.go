package client

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/protocol"
)

// A [wait] is an Acquire that waits for its key. It sends a series of requests, called polls. The leader keeps each
// poll in the key's queue for a limited time, the poll's "length". This file decides when to send the next poll, and
// its length.
//
// The leader skips a waiter that has no poll in the queue, so polls overlap. Each replaces the previous one, which then
// returns "held", with the key's current owner. The first two polls are a "quick pair", so that the caller learns the
// owner right away. With a TTL of 8 s:
//
//	   0 ms  Poll 1 is sent, with a length of 250 ms.
//	  10 ms  Poll 2 is sent, with a length of 2 s. Poll 1 returns "held".
//	1510 ms  Poll 3 is sent, after 3/4 of that length. Poll 2 returns "held".
//
// One timer says when the next poll is due. sendDuePoll sets it for this normal rhythm, and scheduleNext changes it if
// a poll ends unexpectedly.
//
// A wait is "confirmed" while its latest poll has returned "held" on time. Its polls are then scheduled traffic, and
// free. Any other poll but the first costs a token, so that many waits cannot pile polls onto a slow cluster.

const (
	// secondPollAfter is the time between the polls of a quick pair.
	secondPollAfter = 10 * time.Millisecond
	// firstPollWait is the length of the first poll of a quick pair. It is much longer than secondPollAfter, so that
	// the wait stays in the queue even if the second poll is delayed.
	firstPollWait = 250 * time.Millisecond
	// minPoll is the shortest poll that is worth sending. With less time left, the wait is over.
	minPoll = 5 * time.Millisecond
)

// pollSchedule is the state that decides when a wait sends its next poll.
type pollSchedule struct {
	timer           *time.Timer   // fires when the next poll is due
	ticket          *retry.Ticket // for a poll that is due, or nil
	beginsQuickPair bool          // the next poll is the first of a quick pair
	nextIsFree      bool          // it is the first poll, or the wait is confirmed
	hasPaid         bool          // a poll has cost a token since the wait was last confirmed
	newestResult    int           // the number of the newest poll that has ended or become overdue
}

func (s *pollSchedule) cancelTicket() {
	s.ticket.Cancel()
	s.ticket = nil
}

// updateConfirmation records whether the poll e confirms the wait.
func (w *wait) updateConfirmation(e pollEvent) {
	s := &w.schedule
	if e.number < s.newestResult {
		return
	}
	s.newestResult = e.number
	s.nextIsFree = e.reportsHeldOnTime()
	if !s.nextIsFree {
		return
	}
	w.client.conns.reward(payment{paid: s.hasPaid})
	s.hasPaid = false
	if s.ticket != nil { // the poll that is due no longer needs it
		s.cancelTicket()
		s.timer.Reset(0)
	}
}

// sendDuePoll sends a poll and sets the timer for the next, or else queues for the poll's token.
func (w *wait) sendDuePoll(ctx context.Context, pay payment) waitStatus {
	length := w.nextLength(ctx)
	if !w.isWorthSending(length) {
		w.schedule.cancelTicket()
		if w.polls.inFlight == 0 {
			// The wait ends with one ordinary acquire, which returns either a grant or the current owner.
			return waitStatus{phase: waitUndecided}
		}
		return waitStatus{phase: waitPolling} // the result of an open poll ends the wait
	}

	if !pay.paid && !w.schedule.nextIsFree {
		if w.schedule.ticket == nil {
			w.schedule.ticket = w.client.conns.budget.Request(w.priority())
		}
		w.schedule.timer.Reset(time.Until(w.endsAt)) // ends the wait if the token takes longer than that
		return waitStatus{phase: waitPolling}
	}
	if !w.polls.anySent() {
		w.schedule.nextIsFree = false
	}
	if err := w.sendPoll(ctx, length, pay); err != nil {
		w.outcome.noteAbandoned(w.polls.inFlight) // the open polls may still be granted
		return waitFailed(retry.GiveUp(ctx, err, w.outcome.unknownErr))
	}

	w.schedule.afterSent(length)
	return waitStatus{phase: waitPolling}
}

// priority lets all other traffic go before the retries of rejected polls.
func (w *wait) priority() retry.Priority {
	if w.outcome.latest == resultThrottled {
		return retry.Spare
	}
	return retry.Normal
}

// isWorthSending reports whether to send a poll of that length. Polls get shorter as the wait runs out of time.
func (w *wait) isWorthSending(length time.Duration) bool {
	if length <= 0 {
		return false
	}
	if !w.polls.anySent() {
		return true
	}
	return length >= min(minPoll, w.req.Wait) // the caller's whole wait may be shorter than minPoll
}

// afterSent sets the timer for the poll that follows one of that length.
func (s *pollSchedule) afterSent(length time.Duration) {
	delay := length * 3 / 4 // so that the polls overlap
	if s.beginsQuickPair {
		delay = min(delay, secondPollAfter)
		s.beginsQuickPair = false
	}
	s.timer.Reset(delay)
}

// nextLength returns how long the next poll stays in the queue.
//
// A node that hangs is noticed only when its poll fails to return. To leave time to try other nodes, a poll takes at
// most a third of the time until the deadline of ctx. That rule never shortens it below firstPollWait.
func (w *wait) nextLength(ctx context.Context) time.Duration {
	length := min(protocol.MaxPollFor(w.req.TTL), time.Until(w.endsAt))
	if w.schedule.beginsQuickPair {
		length = min(length, firstPollWait)
	} else if deadline, ok := ctx.Deadline(); ok {
		length = min(length, max(firstPollWait, time.Until(deadline)/3))
	}
	return length.Truncate(time.Millisecond)
}

// scheduleNext moves the timer after a poll has ended without a grant. e is the poll's event, and w.outcome.latest says
// how it has ended. After an error, the wait starts over with a quick pair, to show the recovery promptly.
func (w *wait) scheduleNext(e pollEvent) {
	// Usually a newer poll has been sent and has set the timer, so there is nothing to do. But the wait cannot rely on
	// that poll if it went to the node that has just failed.
	newestWentToFailedNode := e.unservedErr != nil && e.conn.addr == w.polls.lastAddr
	if w.polls.hasSuccessor(e.number) && !newestWentToFailedNode {
		return
	}

	switch w.outcome.latest {
	case resultHeld:
		w.schedule.afterHeld(e.poll)
	case resultThrottled: // the cluster is overloaded, and has asked for a delay
		w.schedule.beginsQuickPair = true
		w.schedule.cancelTicket()
		w.schedule.timer.Reset(min(retry.Requested(w.outcome.lastThrottleErr), time.Until(w.endsAt)))
	case resultFailed:
		w.schedule.beginsQuickPair = true
		w.schedule.timer.Reset(0) // the budget provides the backoff
	}
}

// afterHeld is called when the newest poll has returned "held", which leaves the wait without a poll in the queue.
func (s *pollSchedule) afterHeld(newest poll) {
	if time.Since(newest.began) < newest.length/2 {
		// The poll lasted less than half its length, so it did not run out. Another request has replaced it: an older
		// poll that arrived out of order, or a caller with the same request ID.
		s.timer.Reset(secondPollAfter)
	}
}
