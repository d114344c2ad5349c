package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// wait is one Acquire that waits for its key.
//
// It cannot simply send one long request. The client does not know when the leader granted a request, so it counts the
// TTL from when it sent the request. A lease of 8 s that is granted after a minute would seem to have expired.
//
// So a wait sends a series of "polls": acquires that the leader keeps in the key's queue for a short time. Each poll is
// sent before the previous poll ends, with the same request ID, and takes over its place in the queue. For example,
// with polls of 2 s:
//
//	   0 ms  Poll 1 joins the queue.
//	  10 ms  Poll 2 replaces poll 1, which returns "held". So the caller learns early who has the key.
//	1510 ms  Poll 3 replaces poll 2, which returns "held".
//	1900 ms  The owner releases the key, and poll 3 is granted. The lease counts from 1510 ms.
//
// Each poll runs on its own goroutine, and reports to the event loop in runPolls. Start reading at acquireWaiting.
type wait struct {
	client      *Client
	req         lease.AcquireRequest
	generatedID bool        // the caller gave no req.RequestID, so the wait may switch to a new one
	clock       lease.Clock // for the sending times of polls
	began       time.Time   // when the caller began to wait, including its earlier calls (req.Waited)
	endsAt      time.Time   // when to stop waiting

	events     chan pollEvent
	goroutines sync.WaitGroup
	polls      pollLedger   // which polls were sent
	outcome    waitOutcome  // what they have returned
	schedule   pollSchedule // when to send the next
}

// rpc returns a description of the acquire. It is used only to build error messages.
func (w *wait) rpc() *rpc[*leasepb.Result] {
	return &rpc[*leasepb.Result]{operation: operationOf(lease.OpAcquire, w.req.Key), effect: wire.Mutates}
}

func (c *Client) newWait(a acquireCall) *wait {
	w := &wait{
		client:      c,
		req:         a.req,
		generatedID: a.generatedID,
		clock:       a.req.Clock,
		events:      make(chan pollEvent),
		polls:       pollLedger{firstOfID: 1},
		outcome:     waitOutcome{operation: operationOf(lease.OpAcquire, a.req.Key)},
		schedule:    pollSchedule{beginsQuickPair: true},
	}
	if w.clock == nil {
		w.clock = c.conns.clock
	}
	return w
}

// acquireWaiting implements an Acquire whose req.Wait is not 0.
func (c *Client) acquireWaiting(ctx context.Context, a acquireCall) (lease.Result, error) {
	if err := protocol.ValidateAcquire(a.req); err != nil {
		return lease.Result{}, err
	}
	w := c.newWait(a)

	c.conns.longRunning.Add(1)
	end := w.runPolls(ctx)
	c.conns.longRunning.Add(-1)
	result, err := w.conclude(ctx, end)
	if err == nil && a.req.Clock == nil {
		// result.Remaining counts from result.SentAt, a reading of w.clock. A caller that has supplied no clock cannot
		// interpret that reading, so make result.Remaining count from now instead.
		elapsed := w.clock.Monotonic() - result.SentAt
		result.Remaining = max(0, result.Remaining-elapsed)
		result.SentAt = 0
	}
	return result, err
}

// waitStatus says whether a wait goes on polling, and if not, why.
type waitStatus struct {
	phase waitPhase
	// For waitDecided, what the Acquire returns.
	result lease.Result
	err    error
}

type waitPhase int

const (
	waitPolling   waitPhase = iota // the wait continues
	waitDecided                    // it has a grant or a final error
	waitUndecided                  // time is up, and it is unclear whether a poll was granted
	waitCanceled                   // the caller's context has ended
)

func waitFailed(err error) waitStatus { return waitStatus{phase: waitDecided, err: err} }

// conclude returns the result of a wait that has stopped polling.
func (w *wait) conclude(ctx context.Context, end waitStatus) (lease.Result, error) {
	switch end.phase {
	case waitUndecided:
		return w.finalAcquire(ctx)
	case waitCanceled:
		return lease.Result{}, w.outcome.canceled(ctx, w.polls.inFlight)
	default:
		return end.result, end.err
	}
}

// finalAcquire ends a wait that is undecided, for example because the response to its last poll was lost. It sends an
// ordinary acquire with the request ID of the polls, which returns either the grant or the current owner.
func (w *wait) finalAcquire(ctx context.Context) (lease.Result, error) {
	req := w.req
	req.Wait = 0
	req.Waited = 0
	req.Clock = w.clock
	if w.outcome.latest == resultFailed {
		ctx = retry.For(ctx, retry.Recovery)
	}
	call := acquireCall{req: req, generatedID: w.generatedID, unknownErr: w.outcome.unknownErr}
	result, err := w.client.acquire(ctx, call)
	if errors.Is(err, retry.ErrBackingOff) { // the polls have the better explanation
		return result, w.outcome.canceled(ctx, 0)
	}
	return result, err
}

// runPolls sends polls until one is granted or the wait is over. It then cancels the open polls, and joins their
// goroutines.
func (w *wait) runPolls(ctx context.Context) waitStatus {
	now := time.Now()
	w.began = now.Add(-w.req.Waited)
	w.endsAt = now.Add(w.req.Wait)
	if deadline, ok := ctx.Deadline(); ok {
		latestEnd := deadline.Add(-retry.MinAttempt) // leaves time for the last poll's response
		if latestEnd.Before(w.endsAt) {
			w.endsAt = latestEnd
		}
	}
	ctx, cancelPolls := context.WithCancel(ctx)
	defer w.goroutines.Wait()
	defer cancelPolls()
	w.schedule.timer = time.NewTimer(0)
	defer w.schedule.timer.Stop()
	defer w.schedule.cancelTicket()
	w.schedule.nextIsFree = retry.PurposeOf(ctx) == retry.First

	status := waitStatus{phase: waitPolling}
	for status.phase == waitPolling {
		select {
		case <-w.schedule.timer.C:
			status = w.sendDuePoll(ctx, payment{priority: retry.Normal})
		case <-w.schedule.ticket.Granted():
			w.schedule.ticket = nil
			status = w.sendDuePoll(ctx, payment{paid: true})
		case e := <-w.events:
			status = w.handleEvent(e)
		case <-ctx.Done():
			status = waitStatus{phase: waitCanceled}
		}
	}
	return status
}

// handleEvent handles the result of a poll, or the news that a poll is "overdue": its response is so late that the wait
// counts it as failed. An overdue poll stays open, and causes a second event when it ends.
func (w *wait) handleEvent(e pollEvent) waitStatus {
	w.updateConfirmation(e)
	w.polls.noteEvent(e.kind)
	switch {
	case e.kind == pollFailedLate: // it already counted as failed when it became overdue
		return waitStatus{phase: waitPolling}
	case !w.polls.hasCurrentID(e.number): // the wait has moved on to a new request ID; see [wait.recoverFrom]
		return w.statusWithoutGrant()
	case e.grpcErr == nil:
		result, err := w.handleGrant(e)
		return waitStatus{phase: waitDecided, result: result, err: err}
	default:
		return w.handleFailure(e)
	}
}

// statusWithoutGrant returns the status after a poll has ended without a grant. The wait continues while a poll is in
// flight, or while there is time for another poll.
func (w *wait) statusWithoutGrant() waitStatus {
	switch {
	case w.polls.inFlight != 0 || time.Until(w.endsAt) >= minPoll:
		return waitStatus{phase: waitPolling}
	case w.outcome.denialErr != nil:
		return waitFailed(protocol.KeepUnknown(w.outcome.unknownErr, w.outcome.denialErr))
	case w.outcome.isCertainlyHeld():
		return waitFailed(w.outcome.lastHeldErr)
	default:
		return waitStatus{phase: waitUndecided}
	}
}

// sendPoll starts a goroutine for the next poll, which the leader may keep in the queue for the given length of time.
// The outcome arrives on w.events, even if connecting fails.
func (w *wait) sendPoll(ctx context.Context, length time.Duration, pay payment) error {
	conn, err := w.client.conns.useLong(w.client.conns.pick(), pay)
	if err != nil {
		return err
	}
	m := protocol.MutationOf(w.req)
	now := time.Now()
	if w.wasKeptOutOfQueue() {
		// Each poll reports how long its caller has waited. An overloaded node favors the callers that have waited,
		// because it assumes that they are already queued. This one is not, so it reports 0.
		w.began = now
	}
	waited := min(now.Sub(w.began), lease.MaxWait)
	request, err := wire.PollToProto(protocol.Poll{Mutation: m, Wait: length, Waited: waited})
	if err != nil {
		w.client.conns.release(conn)
		return err
	}

	number := w.polls.add(conn.addr)
	p := poll{number: number, conn: conn, length: length, began: time.Now()}
	w.schedule.hasPaid = w.schedule.hasPaid || conn.paid
	// The response is due when the poll's length is over. Allow about one TTL more: after that, a granted lease would
	// have expired on arrival.
	timeout := length + min(max(m.TTL, minPollTimeout), maxPollTimeout)
	w.goroutines.Go(func() {
		defer w.client.conns.release(conn)
		w.runPoll(ctx, p, request, timeout)
	})
	return nil
}

// wasKeptOutOfQueue reports whether the wait has never been queued, and an overloaded node has rejected its last poll.
func (w *wait) wasKeptOutOfQueue() bool {
	return w.outcome.latest == resultThrottled && !w.outcome.wasQueued()
}

// handleGrant returns the lease that the poll e was granted.
func (w *wait) handleGrant(e pollEvent) (lease.Result, error) {
	w.client.conns.stand()
	w.client.conns.reward(e.conn.payment)
	w.client.conns.noteResponse(e.conn.link, wire.LeaderFromProto(e.resp.GetLeader()))
	result, err := wire.ResultFromProto(e.resp)
	if err != nil {
		return result, w.rpc().malformed(err)
	}
	result.SentAt = e.sentAt
	return result, nil
}
