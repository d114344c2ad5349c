package client

import (
	"cmp"
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

const (
	// maxOpenAttempts limits the concurrent attempts of one call.
	maxOpenAttempts = 8
	// silenceInterval is how often an attempt that is still without a response is reported as a failure, so
	// that a node that hangs shows up in the log.
	silenceInterval = 2 * time.Second
)

// errOverdue describes an attempt that is still open.
var errOverdue = status.Error(codes.DeadlineExceeded, "no response yet")

// attempt is one request to one node.
type attempt struct {
	link            *link // the connection that it uses
	began           time.Time
	ageAtLastReport time.Duration // its age when its silence was last reported
	overdue         bool          // it has had no response for a hedge delay
}

// attemptResult is how an attempt ended.
type attemptResult[R any] struct {
	*attempt
	resp    R
	grpcErr error // nil if resp is valid
}

// exchange is the state of one call, which consists of attempts. A retry is an attempt that replaces a failed
// one. A hedge is an attempt that is sent while a slow one is still open. For example:
//
//	attempt 1, to n1   |------ no response ------------------| canceled
//	attempt 2, to n2                 |-- unavailable         |           a hedge
//	attempt 3, to n3                                   |-----| result    a retry
//	                   | hedge delay |       | backoff |
//
// An attempt ends in one of three ways. In the first two, the node has "served" it.
//
//   - With a result, which ends the call.
//   - With a rejection: a definite error, such as that the key is held. No further attempt starts, but an open
//     one can still succeed.
//   - Unserved: the node is unavailable, or the outcome is unknown. The attempt is retried.
//
// This file starts attempts. route.go chooses their nodes, and call_result.go handles their results. One
// goroutine at a time owns the exchange, so it needs no mutex, and callbacks are sequential.
type exchange[R any] struct {
	rpc[R]  // what to send (do), and whether an attempt may have been applied (unknownErr)
	route   // the attempts in flight (openAttempts), and the current hedge delay (delay)
	conns   *conns
	cancel  context.CancelFunc // ends all attempts
	results chan attemptResult[R]
	// takeover is done when the hedge timer's goroutine has finished the exchange; see [call].
	takeover sync.WaitGroup

	failures int       // determines the backoff
	lastErr  lastError // what to report if no node serves the call

	served bool // resp is valid
	resp   R
	// rejection is a node's definite error. Once it is set, no attempt starts.
	rejection error
}

// newExchange returns the initial state of the call r.
//
// r.weight is 0 except for large batches, which are expensive to repeat. With a weight of 3, for example, a hedge costs
// 4 tokens of the client's hedge budget instead of 1, and the first retry backs off as if 6 attempts had already
// failed.
func newExchange[R any](c *conns, r *rpc[R], cancel context.CancelFunc) *exchange[R] {
	return &exchange[R]{
		rpc: *r,
		route: route{
			targets:   r.targets,
			policy:    cmp.Or(r.hedges, &c.hedges),
			began:     time.Now(),
			hedgeCost: float64(1 + r.weight),
		},
		conns:    c,
		cancel:   cancel,
		results:  make(chan attemptResult[R], 1),
		failures: 2 * r.weight,
	}
}

// call sends r until a node serves it or ctx ends. It retries attempts that fail, and hedges those that are
// slow: see docs/internals/client-retries.md. It returns only after all attempts have ended. If one of them has
// an unknown outcome, that error is stored in r.unknownErr.
func call[R any](ctx context.Context, c *conns, r *rpc[R]) (resp R, err error) {
	attemptsCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	x := newExchange(c, r, cancel)
	first, err := c.beginAttempt(&x.route)
	if err != nil {
		return resp, retry.GiveUp(ctx, err, r.unknownErr)
	}

	// Most calls need only one attempt, so the first runs on the caller's goroutine. If it is slow, the timer's
	// goroutine takes over the exchange, and the caller passes the result to it like that of any other attempt.
	x.takeover.Add(1)
	hedgeTimer := time.AfterFunc(x.hedgeDelay(ctx), func() {
		defer x.takeover.Done()
		nextAdvance := x.advance(attemptsCtx)
		x.run(attemptsCtx, nextAdvance)
	})
	result := x.send(attemptsCtx, first)
	wasQuick := hedgeTimer.Stop()
	if wasQuick {
		nextAdvance := x.receive(attemptsCtx, result)
		x.run(attemptsCtx, nextAdvance)
	} else {
		x.results <- result
		x.takeover.Wait()
	}

	r.unknownErr = x.unknownErr
	switch {
	case x.served:
		return x.resp, nil
	case x.rejection != nil:
		return resp, lease.KeepUnknown(x.unknownErr, x.rejection)
	default:
		return resp, retry.GiveUp(ctx, x.lastErr.err, x.unknownErr)
	}
}

// [exchange.advance] runs when the call's timer fires, and [exchange.receive] when an attempt ends. Each returns the
// duration to which to set the timer, or one of these special values.
const (
	callFinished time.Duration = -1 // the call has its outcome
	keepTimer    time.Duration = -2 // the timer keeps running
)

// run continues the call until it has an outcome, and then joins the open attempts.
func (x *exchange[R]) run(ctx context.Context, nextAdvance time.Duration) {
	var next <-chan time.Time
	for nextAdvance != callFinished {
		if nextAdvance != keepTimer {
			next = time.After(nextAdvance)
		}
		select {
		case result := <-x.results:
			nextAdvance = x.receive(ctx, result)
		case <-next:
			nextAdvance = x.advance(ctx)
		case <-ctx.Done():
			nextAdvance = callFinished
		}
	}

	x.cancel()
	for len(x.openAttempts) > 0 {
		x.receive(ctx, <-x.results)
	}
}

func (x *exchange[R]) send(ctx context.Context, a *attempt) attemptResult[R] {
	resp, grpcErr := x.do(x.conns.traced(ctx), x.conns.pinned(a.link.conn))
	return attemptResult[R]{a, resp, grpcErr}
}

// hedgeDelay returns how long an attempt of this call may take before it is overdue. x.policy derives that from recent
// latencies. The minimum is higher for calls to particular nodes, such as Status, and for batches.
func (x *exchange[R]) hedgeDelay(ctx context.Context) time.Duration {
	floor := minHedgeDelay
	if !x.toLeader() {
		floor = slowHedgeDelay
	} else if x.hedges != nil { // only batches of renewals and sessions have a policy of their own
		floor = batchHedgeDelay
	}
	return x.policy.delay(ctx, max(floor, x.conns.configuredHedgeDelay))
}

// advance runs when the timer fires. It starts a retry or a hedge, if one is possible, and returns the timer's next
// duration.
func (x *exchange[R]) advance(ctx context.Context) time.Duration {
	if x.rejection != nil {
		// A node has rejected the call, and the attempts that are still open have had some extra time. If the
		// rejection was inconclusive, as for an overload, only they can tell the outcome, so keep waiting.
		if inconclusive(x.rejection) {
			return keepTimer
		}
		return callFinished
	}

	x.delay = x.hedgeDelay(ctx)
	x.noteOverdue(ctx)
	// Start nothing if too many attempts are open, or if there is no time for a response. An attempt that times out may
	// have been applied, so it would turn a definite failure into an unknown outcome.
	if ctx.Err() != nil || retry.TimeLeft(ctx) < retry.MinAttempt/2 || len(x.openAttempts) == maxOpenAttempts {
		return x.delay
	}

	a, err := x.conns.beginAttempt(&x.route)
	if err != nil {
		x.lastErr.err = err
		return callFinished
	}
	if a != nil { // nil if no other node or no hedge budget is left
		go func() { x.results <- x.send(ctx, a) }()
	}
	return x.delay
}

// noteOverdue records the open attempts that are overdue, and reports those that stay silent.
func (x *exchange[R]) noteOverdue(ctx context.Context) {
	for _, a := range x.openAttempts {
		age := time.Since(a.began)
		if age >= x.delay {
			a.overdue = true
			x.conns.markSuspected(a.link)
		}
		if age-a.ageAtLastReport >= silenceInterval {
			a.ageAtLastReport = age
			x.report(ctx, a.link.addr, errOverdue)
		}
	}
}

// report passes the result of an attempt to the client's log of outages and, if it was not served, to the caller's
// x.onAttempt. A call opts out of both with x.quiet.
func (x *exchange[R]) report(ctx context.Context, addr string, grpcErr error) {
	if x.quiet {
		return
	}
	unserved := x.conns.noteAttempt(ctx, addr, grpcErr)
	if unserved && x.onAttempt != nil {
		x.onAttempt(&retry.AttemptError{Addr: addr, Err: x.explain(x.conns, addr, grpcErr)})
	}
}
