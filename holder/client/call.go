package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/holder/internal/retry"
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
	use
	began           time.Time
	ageAtLastReport time.Duration // its age when its silence was last reported
	overdue         bool          // it has had no response for so long that another attempt is due
}

// attemptResult is how an attempt ended.
type attemptResult[R any] struct {
	*attempt
	reply   reply[R]
	grpcErr error // nil if reply is valid
}

// exchange is the state of one call, which consists of attempts. A retry is an attempt that replaces a failed
// one. A hedge is an attempt that is sent while a slow one is still open. For example:
//
//	attempt 1, to n1   |------ no response ------------------| canceled
//	attempt 2, to n2                 |-- unavailable         |           a hedge
//	attempt 3, to n3                                   |-----| result    a retry
//	                   | hedge delay |       | token   |
//
// One goroutine at a time owns the exchange, so it needs no mutex, and callbacks are sequential.
type exchange[R any] struct {
	conns   *conns
	rpc     rpc[R]         // what to send
	route   route          // where attempts have gone
	outcome callOutcome[R] // what they have returned
	ticket  *retry.Ticket  // for the next attempt, or nil

	cancel   context.CancelFunc // ends all attempts
	results  chan attemptResult[R]
	takeover sync.WaitGroup // lets the caller wait for a goroutine that has taken over the call; see [exchange.run]
}

// newExchange returns the initial state of the call r.
func newExchange[R any](c *conns, r *rpc[R], cancel context.CancelFunc) *exchange[R] {
	return &exchange[R]{
		rpc: *r,
		route: route{
			targets: r.targets,
			policy:  c.hedgePolicyFor(r.class),
		},
		outcome: callOutcome[R]{unknownErr: r.unknownErr},
		conns:   c,
		cancel:  cancel,
		results: make(chan attemptResult[R], 1),
	}
}

// call sends r until a node serves it or ctx ends. It retries attempts that fail, and hedges those that are
// slow: see docs/internals/client-retries.md. It returns only after all attempts have ended. If one of them has
// an unknown outcome, that error is stored in r.unknownErr.
func call[R any](ctx context.Context, c *conns, r *rpc[R]) (R, error) {
	reply, err := callTimed(ctx, c, r)
	return reply.resp, err
}

// callTimed is like call, but also returns when the successful attempt was sent.
func callTimed[R any](ctx context.Context, c *conns, r *rpc[R]) (reply[R], error) {
	payment, err := c.pay(ctx, r.priority())
	if err != nil {
		return reply[R]{}, retry.GiveUp(ctx, r.named(err), r.unknownErr)
	}
	attemptsCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	x := newExchange(c, r, cancel)
	first, err := c.beginAttempt(&x.route, payment)
	if err != nil {
		return reply[R]{}, retry.GiveUp(ctx, err, r.unknownErr)
	}
	x.run(attemptsCtx, first)
	r.unknownErr = x.outcome.unknownErr
	return x.outcome.result(ctx)
}

// run sends the first attempt, and returns when the call is over.
//
// Most calls need only one attempt, so the first runs on the caller's goroutine. Who runs the event loop depends on
// what happens first:
//
//   - The attempt ends. The caller's goroutine stops the hedge timer, and runs the loop.
//   - The hedge timer fires. The caller's goroutine is still blocked, so the timer's goroutine takes over and runs the
//     loop. The caller's goroutine passes its result to the loop like any other attempt, and waits for the end.
func (x *exchange[R]) run(ctx context.Context, first *attempt) {
	x.takeover.Add(1)
	hedgeTimer := time.AfterFunc(x.hedgeDelay(ctx), func() {
		defer x.takeover.Done()
		step := x.handleTimer(ctx)
		x.eventLoop(ctx, step)
	})

	result := x.send(ctx, first)
	takenOver := !hedgeTimer.Stop()
	if takenOver {
		x.results <- result
		x.takeover.Wait()
		return
	}
	x.takeover.Done() // the timer will never run
	step := x.handleResult(ctx, result)
	x.eventLoop(ctx, step)
}

// nextStep is what the event loop of a call does after an event.
type nextStep struct {
	action stepAction
	delay  time.Duration // for resetTimer
}

type stepAction int

const (
	keepWaiting stepAction = iota // with the timer unchanged
	resetTimer
	finishCall
)

func wakeAfter(delay time.Duration) nextStep { return nextStep{action: resetTimer, delay: delay} }

// eventLoop continues the call until it has an outcome, and then joins the open attempts.
func (x *exchange[R]) eventLoop(ctx context.Context, step nextStep) {
	var timer <-chan time.Time
	for step.action != finishCall {
		if step.action == resetTimer {
			timer = time.After(step.delay)
		}
		select {
		case result := <-x.results:
			step = x.handleResult(ctx, result)
		case <-timer:
			step = x.handleTimer(ctx)
		case <-x.ticket.Granted():
			step = x.startAttempt(ctx)
		case <-ctx.Done():
			step = nextStep{action: finishCall}
		}
	}

	x.cancelOpenAttempts(ctx)
}

// cancelOpenAttempts ends the remaining attempts. Their results still count, because one may have been applied, but
// they lead to no next step.
func (x *exchange[R]) cancelOpenAttempts(ctx context.Context) {
	x.cancel()
	x.cancelTicket()
	for len(x.route.openAttempts) > 0 {
		_ = x.handleResult(ctx, <-x.results)
	}
}

func (x *exchange[R]) send(ctx context.Context, a *attempt) attemptResult[R] {
	ctx = x.conns.traced(ctx)
	result := attemptResult[R]{attempt: a}
	result.reply.sentAt = reading(x.rpc.clock)
	result.reply.renewalsSentAt = readings(x.rpc.renewals)
	result.reply.resp, result.grpcErr = x.rpc.do(ctx, x.conns.pinned(a.via))
	return result
}

// hedgeDelay returns how long an attempt of this call may take before it is overdue.
func (x *exchange[R]) hedgeDelay(ctx context.Context) time.Duration {
	return x.route.policy.delay(ctx, max(x.rpc.hedgeFloor(), x.conns.configuredHedgeDelay))
}

// handleTimer is called when the call's timer fires. Normally a hedge delay is over, and another attempt is due. The
// timer has one other use: after a node has rejected an attempt, it gives the attempts that are still open some time to
// succeed.
func (x *exchange[R]) handleTimer(ctx context.Context) nextStep {
	switch {
	case !x.outcome.isRejected():
		x.noteOverdue(ctx)
		return x.requestAttempt(ctx)
	case inconclusive(x.outcome.rejection):
		// A rejection such as "overloaded" says nothing about the open attempts, which may yet be applied.
		return nextStep{action: keepWaiting}
	default:
		// A rejection such as "held" is the result of the call.
		return nextStep{action: finishCall}
	}
}

// requestAttempt queues for the token of a retry or a hedge, if one is possible.
func (x *exchange[R]) requestAttempt(ctx context.Context) nextStep {
	if x.ticket == nil && x.mayAttempt(ctx) && x.conns.hasFreeAddress(&x.route) {
		x.ticket = x.conns.budget.Request(x.rpc.priority())
	}
	return x.awaitOpenAttempts(ctx)
}

// mayAttempt is false if too many attempts are open, or if there is no time for a response. An attempt that times out
// may have been applied, so it would turn a definite failure into an unknown outcome.
func (x *exchange[R]) mayAttempt(ctx context.Context) bool {
	outOfTime := ctx.Err() != nil || retry.TimeLeft(ctx) < retry.MinAttempt/2
	return !outOfTime && len(x.route.openAttempts) < maxOpenAttempts
}

// awaitOpenAttempts sets the timer for when the open attempts, if any, are overdue.
func (x *exchange[R]) awaitOpenAttempts(ctx context.Context) nextStep {
	if len(x.route.openAttempts) == 0 {
		return wakeAfter(retry.TimeLeft(ctx))
	}
	return wakeAfter(x.hedgeDelay(ctx))
}

func (x *exchange[R]) cancelTicket() {
	x.ticket.Cancel()
	x.ticket = nil
}

// startAttempt spends the token that the call has just got.
func (x *exchange[R]) startAttempt(ctx context.Context) nextStep {
	if !x.mayAttempt(ctx) {
		x.cancelTicket()
		return nextStep{action: keepWaiting}
	}
	a, err := x.conns.beginAttempt(&x.route, payment{paid: true})
	if errors.Is(err, errNoAttemptNow) {
		x.cancelTicket()
		return nextStep{action: keepWaiting}
	}
	x.ticket = nil
	if err != nil {
		x.outcome.abort(err)
		return nextStep{action: finishCall}
	}
	go func() { x.results <- x.send(ctx, a) }()
	return x.awaitOpenAttempts(ctx)
}

// noteOverdue records the open attempts that are overdue, and reports those that stay silent.
func (x *exchange[R]) noteOverdue(ctx context.Context) {
	hedgeDelay := x.hedgeDelay(ctx)
	for _, a := range x.route.openAttempts {
		age := time.Since(a.began)
		if age >= hedgeDelay {
			a.overdue = true
			x.conns.noteOverdue(a.link)
		}
		if age-a.ageAtLastReport >= silenceInterval {
			a.ageAtLastReport = age
			x.report(ctx, a.link.addr, errOverdue)
		}
	}
}

// report passes the result of an attempt to the client's log of outages and, if it was not served, to the caller's
// callback.
func (x *exchange[R]) report(ctx context.Context, addr string, grpcErr error) {
	if x.rpc.quiet {
		return
	}
	unserved := x.conns.noteAttempt(ctx, addr, grpcErr)
	if unserved && x.rpc.onAttempt != nil {
		x.rpc.onAttempt(&retry.AttemptError{Addr: addr, Err: x.rpc.explain(x.conns, addr, grpcErr)})
	}
}
