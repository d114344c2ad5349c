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
//
// This file has the event loop. wait_schedule.go decides when to poll, poll.go runs one poll, and
// wait_errors.go interprets the polls that are not granted.
type wait struct {
	acquireCall // the request (req), and whether a poll may have been granted without a response (unknownErr)
	client      *Client
	clock       lease.Clock // for the sending times of polls
	began       time.Time   // when the caller began to wait, including its earlier calls (req.Waited)
	endsAt      time.Time   // when to stop waiting

	results chan pollResult
	polls   sync.WaitGroup
	budget  pollBudget // limits the polls while the cluster is slow

	// Polls are numbered from 1. If a grant's response is lost and its lease expires unused, that request ID cannot be
	// granted again, so [wait.handleFailure] may continue under a new one.
	lastPoll        int    // the number of the latest poll
	lastPollAddr    string // the node to which it was sent
	firstPollOfID   int    // the number of the first poll under the current request ID
	inFlight        int    // polls that have sent nothing to w.results yet
	failures        int    // polls that have failed since the key was last reported as held
	beginsQuickPair bool   // the next poll is the first of a quick pair; see secondPollAfter

	// lastHeldErr is the latest response that the key is held, or nil.
	lastHeldErr *lease.HeldError

	// An overloaded cluster "throttles" a poll: it rejects it, and asks for a delay. The client's pacer then spaces the
	// retries of all its waits. throttleErr is that rejection if the latest result was one, and otherwise nil.
	throttleErr error
	// awaitsAdmission means that a poll was throttled, and none has been queued or granted since. When one is,
	// [wait.noteAdmitted] tells the pacer to speed up again.
	awaitsAdmission bool

	// lastUnknownPoll is the number of the newest poll that may have been granted without a response. If that is poll
	// 5, then "held" for poll 6 proves that it was not granted, but "held" for poll 4 does not.
	lastUnknownPoll int
	// lastUnservedErr is the error of the latest poll whose node was unavailable or did not respond. [wait.canceled]
	// reports it. It is atomic because the polls' goroutines set it, even after the event loop has returned.
	lastUnservedErr atomic.Pointer[error]
}

// rpc returns a description of the acquire. It is used only to build error messages.
func (w *wait) rpc() *rpc[*leasepb.Result] {
	return &rpc[*leasepb.Result]{operation: operationOf(lease.OpAcquire, w.req.Key), effect: wire.Mutates}
}

// wait implements an Acquire whose req.Wait is not 0. If the time runs out and it is unclear whether the key was
// granted, as when the last response was lost, it sends one ordinary acquire to find out. That has the polls' request
// ID, so it returns either the grant or the current owner.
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
		// result.Remaining counts from result.SentAt, a reading of w.clock. This caller has supplied no clock, so that
		// reading means nothing to it. Give it the time that is left now instead.
		elapsed := w.clock.Monotonic() - result.SentAt
		result.Remaining = max(0, result.Remaining-elapsed)
		result.SentAt = 0
	}
	return result, err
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
	defer w.polls.Wait()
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

		case r := <-w.results:
			w.budget.noteResult(r)
			// A poll whose response is overdue reports twice: first a failure, so that another node is tried, and then
			// its real result, with r.late set. The first report has already been counted, so skip a second failure,
			// and do not decrement w.inFlight again.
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

			// No poll is in flight, and there is no time for another. timedOut() returns "held" if that is certain, and
			// otherwise errWaitTimedOut.
			if w.inFlight == 0 && time.Until(w.endsAt) < minPoll {
				return lease.Result{}, w.timedOut()
			}

		case <-ctx.Done():
			return lease.Result{}, errWaitCanceled
		}
	}
}

// sendPoll starts a goroutine for the next poll, which the leader may keep in the queue for the given length of time.
// The outcome arrives on w.results, even if connecting fails.
func (w *wait) sendPoll(pollCtx context.Context, length time.Duration) error {
	conn, err := w.client.conns.pickForPoll()
	if err != nil {
		return err
	}
	w.lastPoll++
	w.lastPollAddr = conn.addr
	m := w.req.Mutation()
	now := time.Now()
	// An overloaded node favors callers that are already in a queue, and recognizes them by Poll.Waited. This caller
	// was throttled and has never been queued (no poll has returned "held"), so make Waited 0.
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
	// The response is due when the poll's length is over. Allow about one TTL more: after that, a granted lease would
	// have expired on arrival.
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
