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
// 1.5 s. The new poll replaces the old one, which returns "held".
//
// One timer says when the next poll is due. Each of these events resets it:
//
//	event                                        next poll
//	a poll is sent                               after 3/4 of its length
//	the first poll of a quick pair is sent       after secondPollAfter, which explains the pair
//	a poll is put off, as the cluster is slow    after budgetInterval
//	the newest poll returns "held"               perhaps sooner than planned; see afterHeld
//	the newest poll is rejected for overload     when the client's pacer allows; see scheduleByPacer
//	the newest poll fails                        after a backoff

const (
	// A wait begins with a "quick pair": two polls, secondPollAfter apart. A queued poll gets no response until it is
	// granted, runs out or is replaced. The second poll replaces the first, so the caller learns who holds the key
	// after 10 ms instead of seconds. A failure is followed by another quick pair, to show the recovery as promptly.
	secondPollAfter = 10 * time.Millisecond
	// firstPollWait is how long the first poll of a quick pair may stay in the queue. It is much longer than
	// secondPollAfter in case the second poll is delayed: the leader skips a waiter that has no poll in the queue.
	firstPollWait = 250 * time.Millisecond
	// minPoll is the shortest poll that is worth sending. With less time left, the wait is over.
	minPoll = 5 * time.Millisecond
	// budgetInterval is how long a poll is put off if the [pollBudget] denies it because the cluster is slow.
	budgetInterval = 250 * time.Millisecond
	// backoffPerWait keeps many waits from flooding a failing cluster with retries. For example, if a client has 400
	// waits, each backs off for up to 400 × 5 ms = 2 s; see [wait.backoff].
	backoffPerWait = 5 * time.Millisecond
)

// pollSchedule is the state that decides when a wait sends its next poll.
type pollSchedule struct {
	timer           *time.Timer // fires when the next poll is due
	budget          pollBudget  // limits the polls while the cluster is slow
	beginsQuickPair bool        // the next poll is the first of a quick pair; see secondPollAfter
	awaitsAdmission bool        // a poll was rejected for overload, and none has been queued or granted since
}

func newPollSchedule(c *conns) pollSchedule {
	return pollSchedule{budget: pollBudget{conns: c, open: map[int]openPoll{}}, beginsQuickPair: true}
}

// sendDuePoll sends a poll, and sets the timer for the next.
func (w *wait) sendDuePoll(ctx context.Context) waitStatus {
	length := w.nextLength(ctx)
	// Polls get shorter as the wait runs out of time. After the first, none is sent that is shorter than minPoll, or
	// than the whole wait if the caller has asked for less than that.
	tooShort := w.polls.anySent() && length < min(minPoll, w.req.Wait)
	if tooShort || length <= 0 {
		if w.polls.inFlight == 0 {
			// The wait ends with one ordinary acquire, which returns either a grant or the current owner.
			return waitStatus{phase: waitUndecided}
		}
		return waitStatus{phase: waitPolling} // the result of an open poll ends the wait
	}

	// Do not pile polls onto a slow cluster. Unless responses arrive on time, an overlapping poll costs a token (see
	// [pollBudget]). If there is none, try again later.
	allowed := w.schedule.budget.charge()
	if !allowed {
		w.schedule.timer.Reset(budgetInterval)
		return waitStatus{phase: waitPolling}
	}
	if err := w.sendPoll(ctx, length); err != nil {
		w.outcome.noteAbandoned(w.polls.inFlight)
		return waitFailed(retry.GiveUp(ctx, err, w.outcome.unknownErr))
	}

	delay := length * 3 / 4 // so that the polls overlap
	if w.schedule.beginsQuickPair {
		delay = min(delay, secondPollAfter)
		w.schedule.beginsQuickPair = false
	}
	w.schedule.timer.Reset(delay)
	return waitStatus{phase: waitPolling}
}

// nextLength returns how long the next poll stays in the queue.
//
// A node that hangs is noticed only when its poll is overdue. To leave time for other nodes, a long poll takes
// at most a third of the time until the deadline of ctx.
func (w *wait) nextLength(ctx context.Context) time.Duration {
	length := min(lease.MaxPollFor(w.req.TTL), time.Until(w.endsAt))
	if w.schedule.beginsQuickPair {
		length = min(length, firstPollWait)
	} else if deadline, ok := ctx.Deadline(); ok {
		length = min(length, max(firstPollWait, time.Until(deadline)/3))
	}
	return length.Truncate(time.Millisecond)
}

// scheduleNext moves the timer after the poll e has ended without a grant. The caller has already classified the result
// of e, in w.outcome.latest.
func (w *wait) scheduleNext(ctx context.Context, e pollEvent) {
	// Usually a newer poll, the successor, has been sent and has set the timer, so there is nothing to do. The
	// exception is a "stranded" successor: one that went to the same node that has just failed to serve e.
	lastPollIsStranded := e.unservedErr != nil && e.conn.addr == w.polls.lastAddr
	if w.polls.hasSuccessor(e.number) && !lastPollIsStranded {
		return
	}

	switch w.outcome.latest {
	case resultHeld:
		w.schedule.afterHeld(e.poll)
	case resultThrottled:
		w.schedule.beginsQuickPair = true
		w.scheduleByPacer(ctx, w.outcome.lastThrottleErr)
	case resultFailed:
		w.schedule.beginsQuickPair = true
		w.schedule.timer.Reset(w.backoff())
	}
}

// afterHeld is called when the newest poll has returned "held", which leaves the wait without a poll in the queue. In
// two cases, the timer may still be far off, and is brought forward.
func (s *pollSchedule) afterHeld(newest poll) {
	switch {
	case s.budget.denied: // a poll was put off because this one was open
		s.timer.Reset(0)
	case time.Since(newest.began) < newest.length/2:
		// The poll lasted less than half its length, so it did not run out. Another request has replaced it: an older
		// poll that arrived out of order, or a caller with the same request ID.
		s.timer.Reset(secondPollAfter)
	}
}

// scheduleByPacer leaves the time of the next poll to the client's pacer, which spaces the retries of all waits after
// the cluster has asked for a delay. The pacer blocks, so it gets a goroutine: the wait must stay free to receive the
// grant of an older poll.
func (w *wait) scheduleByPacer(ctx context.Context, rejection error) {
	w.schedule.awaitsAdmission = true
	w.schedule.timer.Reset(time.Until(w.endsAt)) // ends the wait if the pacer takes longer than that
	w.goroutines.Go(func() {
		due := w.client.conns.pacer.Wait(ctx, rejection)
		if due {
			w.schedule.timer.Reset(0)
		}
	})
}

// backoff returns the delay after a failed poll. It doubles with each failure, normally up to 500 ms.
//
// A healthy wait polls only every few seconds, so thousands of waits that retry that fast would flood a failing
// cluster. The limit therefore grows by 5 ms for each wait of the client, to 2 s for 400, but not beyond the
// length of a poll.
func (w *wait) backoff() time.Duration {
	waits := time.Duration(w.client.conns.waits.Load())
	scaledLimit := min(waits*backoffPerWait, lease.MaxPollFor(w.req.TTL), time.Until(w.endsAt))
	return retry.Doubling(retry.InitialDelay, max(retry.MaxDelay, scaledLimit)).Delay(w.outcome.failures)
}

// noteAdmitted is called when a poll was granted or queued. If an earlier poll was rejected for overload, it
// tells the client's pacer, which spaces the retries of all waits, that they can speed up again.
func (w *wait) noteAdmitted() {
	if w.schedule.awaitsAdmission {
		w.schedule.awaitsAdmission = false
		w.client.conns.pacer.Admitted()
	}
}
