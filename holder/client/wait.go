package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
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

// wait is one Acquire that waits for its key: polls with one request ID, each sent before the
// previous one ends. The lease counts from the sending of the poll that is granted, so each poll
// has its own reading of the clock.
type wait struct {
	acquireCall
	client *Client
	clock  lease.Clock // for the sending times of polls
	began  time.Time   // backdated by the time waited in previous calls
	end    time.Time

	results chan pollResult
	polls   sync.WaitGroup
	budget  pollBudget

	sent     int    // the number of the latest poll
	sentTo   string // its address
	attempt  int    // the first poll under the current request ID
	inFlight int    // polls without a result that are not overdue
	failures int
	starting bool // the next poll starts or restarts the wait
	held     *lease.HeldError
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
	w := &wait{acquireCall: a, client: c, clock: a.req.Clock, results: make(chan pollResult), attempt: 1, starting: true}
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
		result.Remaining = max(0, result.Remaining-(w.clock.Monotonic()-result.SentAt))
		result.SentAt = 0
	}
	return result, err
}

// poll sends polls until one is granted or the wait is over. It returns after all polls have.
func (w *wait) poll(ctx context.Context) (lease.Result, error) {
	now := time.Now()
	w.began, w.end = now.Add(-w.req.Waited), now.Add(w.req.Wait)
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

func (w *wait) pollLoop(ctx, pollCtx context.Context) (lease.Result, error) {
	next := time.NewTimer(0)
	defer next.Stop()
	for {
		select {
		case <-next.C:
			length := w.nextLength(ctx)
			if length < min(minPoll, w.req.Wait) && w.sent > 0 || length <= 0 {
				if w.inFlight == 0 {
					return lease.Result{}, errWaitTimedOut
				}
				continue
			}
			if !w.budget.allow() {
				next.Reset(budgetInterval)
				continue
			}
			if err := w.sendPoll(pollCtx, length); err != nil {
				w.noteOpenPolls()
				return lease.Result{}, retry.GiveUp(ctx, err, w.unknown)
			}
			delay := length * 3 / 4
			if w.starting {
				delay = min(delay, secondPollAfter)
				w.starting = false
			}
			next.Reset(delay)
		case r := <-w.results:
			w.budget.noteResult(r)
			if r.repeatsFailure() {
				continue
			}
			if !r.late {
				w.inFlight--
			}
			if r.number >= w.attempt { // otherwise of an earlier request ID
				result, err, done := w.handleResult(ctx, r)
				if done {
					return result, err
				}
				w.scheduleNext(pollCtx, next, r)
			}
			if w.inFlight == 0 && time.Until(w.end) < minPoll { // the timer may have fired before
				return lease.Result{}, w.timedOut()
			}
		case <-ctx.Done():
			return lease.Result{}, errWaitCanceled
		}
	}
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
// planned if there may be no poll at the leader. A newest poll that ends early was replaced: by a
// store that keeps the poll that arrived last, or by another caller with the same request ID.
// Leaders keep the newest, so the polls of one wait cannot replace each other forever.
func (w *wait) scheduleNext(ctx context.Context, next *time.Timer, r pollResult) {
	stranded := r.unserved != nil && r.conn.addr == w.sentTo // the newest poll is at a node that does not serve
	switch {
	case r.number < w.sent && w.sent >= w.attempt && !stranded: // a newer poll is in flight, or has set the time
	case w.throttled != nil:
		w.starting = true
		w.paced = true
		next.Reset(time.Until(w.end))
		rejection := w.throttled
		w.polls.Go(func() { // meanwhile an older poll may be granted
			if w.client.conns.pacer.Wait(ctx, rejection) {
				next.Reset(0)
			}
		})
	case w.failures > 0:
		w.starting = true
		next.Reset(w.backoff())
	case w.budget.denied:
		next.Reset(0)
	case time.Since(r.began) < r.length/2:
		next.Reset(secondPollAfter)
	}
}

// backoff returns the delay after a failed poll. With many waits, it grows to the length of a poll,
// or a failing cluster would get ten times the polls of a healthy one.
func (w *wait) backoff() time.Duration {
	shared := min(time.Duration(w.client.conns.waits.Load())*backoffPerWait, lease.MaxPollFor(w.req.TTL), time.Until(w.end))
	return retry.Doubling(retry.InitialDelay, max(retry.MaxDelay, shared)).Delay(w.failures)
}

// timedOut returns the error of a wait that is over.
func (w *wait) timedOut() error {
	if w.held == nil || w.failures > 0 || w.unknown != nil {
		return errWaitTimedOut
	}
	return w.held
}

// sendPoll sends the next poll.
func (w *wait) sendPoll(lifetime context.Context, length time.Duration) error {
	conn, err := w.client.conns.pickForPoll()
	if err != nil {
		return err
	}
	w.sent = w.sent + 1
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
		if w.connect(lifetime, r) {
			w.runPoll(lifetime, r, p, timeout)
		}
	})
	return nil
}

// handleResult handles the result of a poll under the current request ID. It returns done if that
// ends the wait.
func (w *wait) handleResult(ctx context.Context, r pollResult) (result lease.Result, err error, done bool) {
	a := w.rpc()
	conns := w.client.conns
	if r.failed == nil {
		w.noteAdmitted()
		conns.noteResponse(r.conn.addr, wire.LeaderFromProto(r.resp.GetLeader()))
		result, err = wire.ResultFromProto(r.resp)
		if err != nil {
			return result, a.malformed(err), true
		}
		result.SentAt = r.sentAt
		return result, nil, true
	}
	err = a.explain(conns, r.conn.addr, r.failed)
	if r.unserved != nil {
		w.notify(&retry.AttemptError{Addr: r.conn.addr, Err: r.unserved})
	}
	var held *lease.HeldError
	_, lost := errors.AsType[*lease.LostError](err)
	limit, exhausted := errors.AsType[*lease.ExhaustedError](err)
	_, restoring := errors.AsType[*lease.RestoringError](err)
	w.throttled = nil
	switch {
	case errors.As(err, &held):
		conns.noteResponse(r.conn.addr, wire.LeaderOf(r.failed))
		w.noteAdmitted()
		w.failures = 0
		w.held = held
		if r.number >= w.unknownPoll {
			w.unknown = nil
		}
		w.notify(held)
		return lease.Result{}, nil, false
	case lost && w.ownRequestID:
		// A poll was granted, but its response was lost and the lease has ended, so the caller
		// never held it. Continue with a new ID; the time waited preserves the queue position.
		w.req.RequestID = rand.Text()
		w.attempt = w.sent + 1
		w.unknown = nil
	case exhausted && limit.RetryAfter > 0:
		w.throttled = err
		w.notify(err)
	case exhausted && limit.Quota != "":
		// Waiting does not help, but an open poll may be granted. The final call resolves the
		// outcome.
		w.end = time.Now()
	case exhausted && r.number > w.attempt:
		// The queue was full for a moment, and has an earlier poll of this wait.
	case restoring: // transient
		w.notify(err)
	case errors.Is(err, lease.ErrOutcomeUnknown):
		w.unknown, w.unknownPoll = err, max(w.unknownPoll, r.number)
		fallthrough
	case errors.Is(err, lease.ErrUnavailable):
		conns.noteFailure(r.conn.addr, r.failed)
	default:
		conns.noteResponse(r.conn.addr, wire.LeaderOf(r.failed))
		if w.held != nil {
			w.noteOpenPolls()
		}
		return lease.Result{}, lease.KeepUnknown(w.unknown, err), true
	}
	w.failures++
	return lease.Result{}, nil, false
}

// noteOpenPolls makes the outcome unknown if the wait ends with a poll that may be granted.
func (w *wait) noteOpenPolls() {
	if w.unknown == nil && w.inFlight > 0 {
		w.unknown = fmt.Errorf("%s: another poll was still in the queue: %w", w.rpc().operation, lease.ErrOutcomeUnknown)
	}
}

// notify reports an attempt that does not end the call to the caller.
func (w *wait) notify(err error) {
	if w.req.OnAttempt != nil {
		w.req.OnAttempt(err)
	}
}

// canceled returns the error of a wait whose context has ended. It is called after all polls have
// returned. One that was in flight may have been granted; the cluster then releases the lease.
func (w *wait) canceled(ctx context.Context) error {
	operation := operationOf(lease.OpAcquire, w.req.Key)
	cause := context.Cause(ctx)
	latest := w.unserved.Load()
	switch {
	case w.unknown != nil || w.inFlight > 0:
		err := fmt.Errorf("%s: canceled while waiting: %w: %w", operation, lease.ErrOutcomeUnknown, cause)
		if latest != nil {
			return &retry.LastAttemptError{Err: err, Latest: *latest}
		}
		return err
	case w.held != nil && w.failures == 0:
		return fmt.Errorf("%w: %w", w.held, cause)
	case w.throttled != nil:
		return retry.GiveUp(ctx, w.throttled, nil)
	case latest != nil && errors.Is(*latest, lease.ErrUnavailable):
		return retry.GiveUp(ctx, *latest, nil)
	default:
		return fmt.Errorf("%s: %w: %w", operation, lease.ErrUnavailable, cause)
	}
}
