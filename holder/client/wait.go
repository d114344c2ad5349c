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
	// secondPollAfter is when the second poll of a wait is sent. It makes the leader respond to the
	// first, so the caller promptly learns the current owner. A wait restarts this way after a
	// failure, or recovery would go unreported for a whole poll.
	secondPollAfter = 10 * time.Millisecond
	// firstPollWait is how long the first poll stays queued if the second is late. Grants skip a
	// waiter without a poll.
	firstPollWait = 250 * time.Millisecond
	// minPoll is the shortest poll that is worth sending. With less time left, the wait is over.
	minPoll = 5 * time.Millisecond
	// budgetInterval is how often a wait that lacks a hedge token checks again.
	budgetInterval = 250 * time.Millisecond
	// backoffPerWait is what each wait of a client contributes to the maximum backoff of all.
	backoffPerWait = 5 * time.Millisecond
)

// wait is one Acquire that waits for its key. It sends a series of polls: acquire requests that the leader
// keeps in the key's queue for a limited time. All have one request ID, and each is sent before the
// previous one ends, so the caller keeps its place.
//
// One long request would not do, because a lease counts from the sending of the request that is granted.
// Each poll therefore has its own reading of the clock.
type wait struct {
	acquireCall
	client *Client
	clock  lease.Clock // for the sending times of polls
	began  time.Time   // backdated by the time waited in previous calls
	end    time.Time

	results chan pollResult
	polls   sync.WaitGroup
	budget  pollBudget

	sent      int    // the number of the latest poll
	sentTo    string // its address
	firstOfID int    // the number of the first poll under the current request ID
	inFlight  int    // polls without a result that are not overdue
	failures  int    // polls that have failed since the key was last reported as held
	starting  bool   // the next poll starts or restarts the wait
	// held is the latest report that the key is held, or nil.
	held *lease.HeldError
	// throttled is the result of the latest poll if that has a retry delay.
	throttled error
	paced     bool // a poll was throttled, and none was admitted since
	// unknownPoll is the newest poll with an unknown outcome. Older ones say nothing about it.
	unknownPoll int
	// unserved is the error of the latest poll that was not served. Polls set it themselves,
	// since nobody receives their results once the wait has ended.
	unserved atomic.Pointer[error]
}

// rpc describes the polls for errors.
func (w *wait) rpc() *rpc[*leasepb.Result] {
	return &rpc[*leasepb.Result]{operation: operationOf(lease.OpAcquire, w.req.Key), effect: wire.Mutates}
}

// wait implements Acquire with a Wait. If the wait times out with the owner unknown, it makes a
// final non-waiting call, for as long as ctx allows.
func (c *Client) wait(ctx context.Context, a acquireCall) (lease.Result, error) {
	if err := a.req.Validate(); err != nil {
		return lease.Result{}, err
	}
	w := &wait{
		acquireCall: a,
		client:      c,
		clock:       a.req.Clock,
		results:     make(chan pollResult),
		firstOfID:   1,
		starting:    true,
	}
	w.budget = pollBudget{conns: c.conns, open: map[int]pollResult{}}
	if w.clock == nil {
		w.clock = c.conns.clock
	}

	c.conns.waits.Add(1)
	result, err := w.poll(ctx)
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
		// SentAt means nothing to a caller without a clock, so deduct the time since then.
		elapsed := w.clock.Monotonic() - result.SentAt
		result.Remaining = max(0, result.Remaining-elapsed)
		result.SentAt = 0
	}
	return result, err
}

// poll sends polls until one is granted or the wait is over. It returns after all polls have.
func (w *wait) poll(ctx context.Context) (lease.Result, error) {
	now := time.Now()
	w.began = now.Add(-w.req.Waited)
	w.end = now.Add(w.req.Wait)
	if deadline, ok := ctx.Deadline(); ok && deadline.Add(-retry.MinAttempt).Before(w.end) {
		w.end = deadline.Add(-retry.MinAttempt) // time for the rejection to arrive
	}
	pollCtx, stop := context.WithCancel(ctx)
	defer w.polls.Wait()
	defer stop()
	return w.pollLoop(ctx, pollCtx)
}

var (
	// errWaitTimedOut means that the wait timed out with the owner unknown.
	errWaitTimedOut = errors.New("the wait timed out")
	// errWaitCanceled means that the context of the call has ended.
	errWaitCanceled = errors.New("the wait was canceled")
)

// pollLoop sends a poll whenever the timer next fires, and handles the results. The polls run under pollCtx.
func (w *wait) pollLoop(ctx, pollCtx context.Context) (lease.Result, error) {
	next := time.NewTimer(0)
	defer next.Stop()
	for {
		select {
		case <-next.C:
			if err := w.sendDuePoll(ctx, pollCtx, next); err != nil {
				return lease.Result{}, err
			}

		case r := <-w.results:
			w.budget.noteResult(r)
			if r.repeatsFailure() {
				continue
			}
			if !r.late {
				w.inFlight--
			}

			if r.number >= w.firstOfID { // the polls of an earlier request ID no longer matter
				if r.failed == nil {
					return w.handleGrant(r)
				}
				if err := w.handleFailure(r); err != nil {
					return lease.Result{}, err
				}
				w.scheduleNext(pollCtx, next, r)
			}
			if w.inFlight == 0 && time.Until(w.end) < minPoll { // the timer may have fired for the last time
				return lease.Result{}, w.timedOut()
			}

		case <-ctx.Done():
			return lease.Result{}, errWaitCanceled
		}
	}
}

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

// nextLength returns how long the next poll stays in the queue. Nothing shows that a node hangs
// until a poll is overdue, so a long one takes a third of the caller's time at most.
func (w *wait) nextLength(ctx context.Context) time.Duration {
	length := min(lease.MaxPollFor(w.req.TTL), time.Until(w.end))
	if w.starting {
		length = min(length, firstPollWait)
	} else if deadline, ok := ctx.Deadline(); ok {
		length = min(length, max(firstPollWait, time.Until(deadline)/3))
	}
	return length.Truncate(time.Millisecond)
}

// scheduleNext sets the time of the next poll after r has ended without a grant. It is earlier than
// planned if there may be no poll at the leader.
func (w *wait) scheduleNext(ctx context.Context, next *time.Timer, r pollResult) {
	stranded := r.unserved != nil && r.conn.addr == w.sentTo // the newest poll is at a node that does not serve
	superseded := r.number < w.sent && w.sent >= w.firstOfID
	switch {
	case superseded && !stranded: // a newer poll is in flight, or has set the time
	case w.throttled != nil:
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

// sendPoll sends the next poll.
func (w *wait) sendPoll(lifetime context.Context, length time.Duration) error {
	conn, err := w.client.conns.pickForPoll()
	if err != nil {
		return err
	}
	w.sent++
	w.sentTo = conn.addr
	m := w.req.Mutation()
	now := time.Now()
	if w.throttled != nil && w.held == nil {
		// It has not joined the queue, so it must not use the memory that nodes reserve for waiters that have.
		w.began = now
	}

	p, err := wire.PollToProto(lease.Poll{Mutation: m, Wait: length, Waited: min(now.Sub(w.began), lease.MaxWait)})
	if err != nil {
		w.client.conns.releaseLongConn(conn)
		return err
	}

	w.inFlight++
	r := pollResult{number: w.sent, conn: conn, length: length, began: time.Now()}
	w.budget.open[r.number] = r
	timeout := length + min(max(m.TTL, minPollTimeout), maxPollTimeout)
	w.polls.Go(func() {
		defer w.client.conns.releaseLongConn(conn)
		connected := w.connect(lifetime, r)
		if connected {
			w.runPoll(lifetime, r, p, timeout)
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
