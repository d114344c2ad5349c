package client

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

const (
	// secondPollAfter is when the second poll of a wait is sent. The leader responds to a poll as soon as the
	// next replaces it, so the caller promptly learns the current owner. After a failure, a wait sends such a
	// quick pair again, so that the caller promptly learns of the recovery.
	secondPollAfter = 10 * time.Millisecond
	// firstPollWait is the length of the first poll. It leaves time for the second to be late, because the
	// leader skips a waiter that has no poll in the queue.
	firstPollWait = 250 * time.Millisecond
	// minPoll is the shortest poll that is worth sending. With less time left, the wait is over.
	minPoll = 5 * time.Millisecond
	// budgetInterval is how soon a wait tries again after its [pollBudget] has denied a poll.
	budgetInterval = 250 * time.Millisecond
	// backoffPerWait scales the longest backoff with the number of a client's waits; see [wait.backoff].
	backoffPerWait = 5 * time.Millisecond
)

// wait is one Acquire that waits for its key. It sends a series of polls: acquire requests that the leader
// keeps in the key's queue for a limited time. All have one request ID, and each is sent before the
// previous one ends, so the caller keeps its place.
//
// One long request would not do, because a lease counts from the sending of the request that is granted.
// Each poll therefore has its own reading of the clock.
//
// For example, with a TTL of 8 s a poll lasts up to 2 s, and the next follows after three quarters of that:
//
//	   0 ms  Poll 1 joins the queue.
//	  10 ms  Poll 2 replaces it. Poll 1 returns "held", with the current owner.
//	1510 ms  Poll 3 replaces poll 2, which returns "held".
//	1900 ms  The owner releases the key, and poll 3 is granted. The lease counts from 1510 ms.
//
// This file has the event loop. wait_schedule.go decides when to poll, poll.go runs one poll, and
// wait_errors.go interprets the polls that are not granted.
type wait struct {
	acquireCall // the request (req), and whether a poll may have been granted without a response (unknownErr)
	client      *Client
	clock       lease.Clock // for the sending times of polls
	began       time.Time   // backdated by the time waited in previous calls
	endsAt      time.Time   // when to stop waiting

	results chan pollResult
	polls   sync.WaitGroup
	budget  pollBudget // limits the polls while the cluster is slow

	// Polls are numbered from 1. The request ID changes only if a grant was missed; see handleFailure.
	lastPoll        int    // the number of the latest poll
	lastPollAddr    string // its address
	firstPollOfID   int    // the number of the first poll under the current request ID
	inFlight        int    // polls without a result that are not overdue
	failures        int    // polls that have failed since the key was last reported as held
	beginsQuickPair bool   // the next poll is the first of a quick pair; see secondPollAfter

	// lastHeldErr is the latest response that the key is held, or nil.
	lastHeldErr *lease.HeldError

	// throttleErr is the error of the latest poll if the cluster has rejected it with a retry delay. The client's
	// pacer, which spaces such retries, then decides when the next poll is sent.
	throttleErr error
	// awaitsAdmission is set from such a rejection until the cluster queues or grants a poll again.
	awaitsAdmission bool

	// lastUnknownPoll is the number of the newest poll that may have been granted without a response. If an older
	// poll reports that the key is held, that does not rule out such a grant.
	lastUnknownPoll int
	// lastUnservedErr is the error of the latest poll that was not served. Polls set it themselves,
	// since nobody receives their results once the wait has ended.
	lastUnservedErr atomic.Pointer[error]
}

// rpc returns a description of the acquire. It is used only to build error messages.
func (w *wait) rpc() *rpc[*leasepb.Result] {
	return &rpc[*leasepb.Result]{operation: operationOf(lease.OpAcquire, w.req.Key), effect: wire.Mutates}
}

// wait implements Acquire with a Wait. The time can run out without a definite response, for example because
// the last poll has failed. wait then sends one ordinary acquire with the same request ID, which returns either
// a grant or the current owner.
func (c *Client) wait(ctx context.Context, a acquireCall) (lease.Result, error) {
	if err := a.req.Validate(); err != nil {
		return lease.Result{}, err
	}
	w := &wait{
		acquireCall:     a,
		client:          c,
		clock:           a.req.Clock,
		results:         make(chan pollResult),
		firstPollOfID:   1,
		beginsQuickPair: true,
	}
	w.budget = pollBudget{conns: c.conns, open: map[int]openPoll{}}
	if w.clock == nil {
		w.clock = c.conns.clock
	}

	c.conns.waits.Add(1)
	result, err := w.runPolls(ctx)
	c.conns.waits.Add(-1)
	switch {
	case errors.Is(err, errWaitTimedOut):
		w.req.Wait = 0
		w.req.Waited = 0
		w.req.Clock = w.clock
		result, err = c.acquire(ctx, w.acquireCall)
	case errors.Is(err, errWaitCanceled):
		err = w.canceled(ctx)
	}

	if err == nil && a.req.Clock == nil {
		// Remaining counts from SentAt, but a caller without a clock cannot interpret SentAt. So make Remaining
		// count from now.
		elapsed := w.clock.Monotonic() - result.SentAt
		result.Remaining = max(0, result.Remaining-elapsed)
		result.SentAt = 0
	}
	return result, err
}

// runPolls sends polls until one is granted or the wait is over. It returns after all polls have.
func (w *wait) runPolls(ctx context.Context) (lease.Result, error) {
	now := time.Now()
	w.began = now.Add(-w.req.Waited)
	w.endsAt = now.Add(w.req.Wait)
	if deadline, ok := ctx.Deadline(); ok && deadline.Add(-retry.MinAttempt).Before(w.endsAt) {
		w.endsAt = deadline.Add(-retry.MinAttempt) // leaves time for the last poll's response
	}
	pollCtx, stop := context.WithCancel(ctx)
	defer w.polls.Wait()
	defer stop()
	return w.pollLoop(ctx, pollCtx)
}

var (
	// errWaitTimedOut means that the wait timed out without a definite response.
	errWaitTimedOut = errors.New("the wait timed out")
	// errWaitCanceled means that the context of the call has ended.
	errWaitCanceled = errors.New("the wait was canceled")
)

// pollLoop sends a poll whenever pollTimer fires, and handles the results. The polls run under pollCtx.
func (w *wait) pollLoop(ctx, pollCtx context.Context) (lease.Result, error) {
	pollTimer := time.NewTimer(0)
	defer pollTimer.Stop()
	for {
		select {
		case <-pollTimer.C:
			if err := w.sendDuePoll(ctx, pollCtx, pollTimer); err != nil {
				return lease.Result{}, err
			}

		case r := <-w.results:
			w.budget.noteResult(r)
			// A slow poll has two results: it fails when it becomes overdue, and has a "late" result when it
			// ends. It must count as a failure, and leave inFlight, only once.
			if r.repeatsFailure() {
				continue
			}
			if !r.late {
				w.inFlight--
			}

			if r.number >= w.firstPollOfID { // the polls of an earlier request ID no longer matter
				if r.grpcErr == nil {
					return w.handleGrant(r)
				}
				if err := w.handleFailure(r); err != nil {
					return lease.Result{}, err
				}
				w.scheduleNext(pollCtx, pollTimer, r)
			}

			// When the time is up, sendDuePoll no longer sets the timer. So the last result ends the wait.
			if w.inFlight == 0 && time.Until(w.endsAt) < minPoll {
				return lease.Result{}, w.timedOut()
			}

		case <-ctx.Done():
			return lease.Result{}, errWaitCanceled
		}
	}
}

// sendPoll sends the next poll.
func (w *wait) sendPoll(pollCtx context.Context, length time.Duration) error {
	conn, err := w.client.conns.pickForPoll()
	if err != nil {
		return err
	}
	w.lastPoll++
	w.lastPollAddr = conn.addr
	m := w.req.Mutation()
	now := time.Now()
	// A poll reports how long its caller has waited, and an overloaded node reserves capacity for those that
	// are already queued. A wait that has only been rejected so far is not one of them, so it reports no
	// waiting time.
	if w.throttleErr != nil && w.lastHeldErr == nil {
		w.began = now
	}

	p, err := wire.PollToProto(lease.Poll{Mutation: m, Wait: length, Waited: min(now.Sub(w.began), lease.MaxWait)})
	if err != nil {
		w.client.conns.releaseLongConn(conn)
		return err
	}

	w.inFlight++
	r := pollResult{number: w.lastPoll, conn: conn, length: length, began: time.Now()}
	w.budget.noteSent(r.number, newOpenPoll(r))
	// A response is useful for about a TTL after it was due. A later grant would have expired on arrival.
	timeout := length + min(max(m.TTL, minPollTimeout), maxPollTimeout)
	w.polls.Go(func() {
		defer w.client.conns.releaseLongConn(conn)
		connected := w.connect(pollCtx, r)
		if connected {
			w.runPoll(pollCtx, r, p, timeout)
		}
	})
	return nil
}

// handleGrant returns the lease that the poll r was granted.
func (w *wait) handleGrant(r pollResult) (lease.Result, error) {
	w.noteAdmitted()
	w.client.conns.noteResponse(r.conn.addr, wire.LeaderFromProto(r.resp.GetLeader()))
	result, err := wire.ResultFromProto(r.resp)
	if err != nil {
		return result, w.rpc().malformed(err)
	}
	result.SentAt = r.sentAt
	return result, nil
}
