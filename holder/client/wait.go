package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// wait is one Acquire that waits for its key. It sends a series of polls: acquire requests that the leader
// keeps in the key's queue for a limited time. All have one request ID, and each is sent before the
// previous one ends, so the caller keeps its place.
//
// One long request would not do. The client cannot know when the leader granted a request, so it counts the TTL from
// when it sent it. A lease of 8 s that is granted after a minute in the queue would seem to have expired.
//
// For example, with a TTL of 8 s a poll lasts up to 2 s, and the next follows after three quarters of that:
//
//	   0 ms  Poll 1 joins the queue.
//	  10 ms  Poll 2 replaces it. Poll 1 returns "held", with the current owner.
//	1510 ms  Poll 3 replaces poll 2, which returns "held".
//	1900 ms  The owner releases the key, and poll 3 is granted. The lease counts from 1510 ms.
type wait struct {
	client      *Client
	req         lease.AcquireRequest
	generatedID bool        // the client chose req.RequestID, and can replace it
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

// acquireWaiting implements an Acquire whose req.Wait is not 0.
func (c *Client) acquireWaiting(ctx context.Context, a acquireCall) (lease.Result, error) {
	if err := a.req.Validate(); err != nil {
		return lease.Result{}, err
	}
	w := &wait{
		client:      c,
		req:         a.req,
		generatedID: a.generatedID,
		clock:       a.req.Clock,
		events:      make(chan pollEvent),
		polls:       pollLedger{firstOfID: 1},
		outcome:     waitOutcome{operation: operationOf(lease.OpAcquire, a.req.Key)},
		schedule:    newPollSchedule(c.conns),
	}
	if w.clock == nil {
		w.clock = c.conns.clock
	}

	c.conns.waits.Add(1)
	result, err := w.runPolls(ctx)
	c.conns.waits.Add(-1)
	switch {
	case errors.Is(err, errWaitTimedOut):
		result, err = w.finalAcquire(ctx)
	case errors.Is(err, errWaitCanceled):
		err = w.outcome.canceled(ctx, w.polls.inFlight)
	}

	if err == nil && a.req.Clock == nil {
		// result.Remaining counts from result.SentAt, a reading of w.clock. This caller has supplied no clock, so that
		// reading means nothing to it. Give it the time that is left now instead.
		elapsed := w.clock.Monotonic() - result.SentAt
		result.Remaining = max(0, result.Remaining-elapsed)
		result.SentAt = 0
	}
	return result, err
}

// finalAcquire finds out whether the key was granted, if the time has run out and the polls have left that unclear. It
// sends an ordinary acquire with their request ID, which returns either the grant or the current owner.
func (w *wait) finalAcquire(ctx context.Context) (lease.Result, error) {
	req := w.req
	req.Wait = 0
	req.Waited = 0
	req.Clock = w.clock
	return w.client.acquire(ctx, acquireCall{req: req, generatedID: w.generatedID, unknownErr: w.outcome.unknownErr})
}

// runPolls sends polls until one is granted or the wait is over. It then cancels the open polls, and joins their
// goroutines.
func (w *wait) runPolls(ctx context.Context) (lease.Result, error) {
	now := time.Now()
	w.began = now.Add(-w.req.Waited)
	w.endsAt = now.Add(w.req.Wait)
	if deadline, ok := ctx.Deadline(); ok && deadline.Add(-retry.MinAttempt).Before(w.endsAt) {
		w.endsAt = deadline.Add(-retry.MinAttempt) // leaves time for the last poll's response
	}
	pollCtx, stop := context.WithCancel(ctx)
	defer w.goroutines.Wait()
	defer stop()
	return w.pollLoop(ctx, pollCtx)
}

var (
	// errWaitTimedOut means that the time is up, and the polls have not settled who has the key.
	errWaitTimedOut = errors.New("the wait timed out")
	// errWaitCanceled means that the context of the call has ended.
	errWaitCanceled = errors.New("the wait was canceled")
)

// pollLoop sends a poll whenever pollTimer fires, and handles the results. ctx is the caller's context. The polls run
// under its child pollCtx, which is also canceled when the loop returns.
func (w *wait) pollLoop(ctx, pollCtx context.Context) (lease.Result, error) {
	pollTimer := time.NewTimer(0)
	defer pollTimer.Stop()
	for {
		select {
		case <-pollTimer.C:
			if err := w.sendDuePoll(ctx, pollCtx, pollTimer); err != nil {
				return lease.Result{}, err
			}

		case e := <-w.events:
			w.schedule.budget.noteResult(e)
			w.polls.noteEvent(e.kind)
			if e.grpcErr == nil && w.polls.hasCurrentID(e.number) {
				return w.handleGrant(e)
			}
			if err := w.handleNoGrant(pollCtx, pollTimer, e); err != nil {
				return lease.Result{}, err
			}

		case <-ctx.Done():
			return lease.Result{}, errWaitCanceled
		}
	}
}

// sendPoll starts a goroutine for the next poll, which the leader may keep in the queue for the given length of time.
// The outcome arrives on w.events, even if connecting fails.
func (w *wait) sendPoll(pollCtx context.Context, length time.Duration) error {
	conn, err := w.client.conns.pickForPoll()
	if err != nil {
		return err
	}
	m := w.req.Mutation()
	now := time.Now()
	// An overloaded node favors callers that are already in a queue, and recognizes them by Poll.Waited. So that must
	// be 0 for a caller that has only been turned away.
	if w.outcome.isThrottled() && !w.outcome.wasQueued() {
		w.began = now
	}

	waited := min(now.Sub(w.began), lease.MaxWait)
	request, err := wire.PollToProto(lease.Poll{Mutation: m, Wait: length, Waited: waited})
	if err != nil {
		w.client.conns.releaseLongConn(conn)
		return err
	}

	number := w.polls.add(conn.addr)
	p := poll{number: number, conn: conn, length: length, began: time.Now()}
	w.schedule.budget.noteSent(p)
	// The response is due when the poll's length is over. Allow about one TTL more: after that, a granted lease would
	// have expired on arrival.
	timeout := length + min(max(m.TTL, minPollTimeout), maxPollTimeout)
	w.goroutines.Go(func() {
		defer w.client.conns.releaseLongConn(conn)
		connected := w.connect(pollCtx, p)
		if connected {
			w.runPoll(pollCtx, p, request, timeout)
		}
	})
	return nil
}

// handleGrant returns the lease that the poll e was granted.
func (w *wait) handleGrant(e pollEvent) (lease.Result, error) {
	w.noteAdmitted()
	w.client.conns.noteResponse(e.conn.addr, wire.LeaderFromProto(e.resp.GetLeader()))
	result, err := wire.ResultFromProto(e.resp)
	if err != nil {
		return result, w.rpc().malformed(err)
	}
	result.SentAt = e.sentAt
	return result, nil
}

// handleNoGrant handles any other event. It returns nil if the wait continues, and otherwise the error that ends it.
func (w *wait) handleNoGrant(pollCtx context.Context, pollTimer *time.Timer, e pollEvent) error {
	if e.kind == pollFailedLate { // it already counted as failed when it became overdue
		return nil
	}
	if w.polls.hasCurrentID(e.number) { // the polls of an earlier request ID no longer matter
		if err := w.handleFailure(e); err != nil {
			return err
		}
		w.scheduleNext(pollCtx, pollTimer, e)
	}
	if w.polls.inFlight == 0 && time.Until(w.endsAt) < minPoll {
		return w.outcome.timedOut()
	}
	return nil
}
