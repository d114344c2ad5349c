package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

const (
	// maxOpenAttempts limits the concurrent attempts of one call.
	maxOpenAttempts = 8
	// silenceInterval is how often an attempt without a response is reported.
	silenceInterval = 2 * time.Second
)

// errOverdue describes an attempt that is still open.
var errOverdue = status.Error(codes.DeadlineExceeded, "no response yet")

// attempt is one request to one node.
type attempt struct {
	link     *link
	began    time.Time
	reported time.Duration // its age when its silence was last reported
	overdue  bool          // it has had no response for a hedge delay
}

// attemptResult is how an attempt ended.
type attemptResult[R any] struct {
	*attempt
	resp   R
	failed error
}

// exchange is the state of one call, which consists of attempts. A retry is an attempt that replaces a
// failed one. A hedge is an attempt that is sent while a slow one is still open. A node serves an attempt
// if it responds with a result or a definite error.
//
// One goroutine at a time owns the exchange, so callbacks are sequential.
type exchange[R any] struct {
	rpc[R]
	route
	conns   *conns
	cancel  context.CancelFunc // ends all attempts
	results chan attemptResult[R]
	// takeover joins the goroutine that continues a call whose first attempt is slow.
	takeover sync.WaitGroup

	failures int // determines the backoff
	last     lastError

	served bool // resp is valid
	resp   R
	// rejection is a node's definite error. Once it is set, no attempt starts.
	rejection error
}

func newExchange[R any](c *conns, r *rpc[R], cancel context.CancelFunc) *exchange[R] {
	return &exchange[R]{
		rpc: *r,
		route: route{
			targets: r.targets,
			policy:  cmp.Or(r.hedges, &c.hedges),
			began:   time.Now(),
			tokens:  float64(1 + r.weight),
		},
		conns:    c,
		cancel:   cancel,
		results:  make(chan attemptResult[R], 1),
		failures: 2 * r.weight,
	}
}

// call sends r until a node serves it or ctx ends. It retries attempts that fail, and hedges those
// that are slow: see docs/reference/write-a-client.md. It returns after all attempts have, and updates r.unknown.
func call[R any](ctx context.Context, c *conns, r *rpc[R]) (resp R, err error) {
	attempts, cancel := context.WithCancel(ctx)
	defer cancel()
	x := newExchange(c, r, cancel)
	first, err := c.begin(&x.route)
	if err != nil {
		return resp, retry.GiveUp(ctx, err, r.unknown)
	}

	// The first attempt runs on the caller's goroutine. Only if it is slow does another take over.
	x.takeover.Add(1)
	slow := time.AfterFunc(x.hedgeDelay(ctx), func() {
		defer x.takeover.Done()
		wait := x.advance(attempts)
		x.run(attempts, wait)
	})
	result := x.send(attempts, first)
	wasQuick := slow.Stop()
	if wasQuick {
		wait := x.receive(attempts, result)
		x.run(attempts, wait)
	} else {
		x.results <- result
		x.takeover.Wait()
	}

	r.unknown = x.unknown
	switch {
	case x.served:
		return x.resp, nil
	case x.rejection != nil:
		return resp, lease.KeepUnknown(x.unknown, x.rejection)
	default:
		return resp, retry.GiveUp(ctx, x.last.err, x.unknown)
	}
}

// A call proceeds in two kinds of steps: advance when its timer fires, and receive when an attempt ends.
// Each returns the time until the next advance, or one of these.
const (
	finished  time.Duration = -1 // the call has its outcome
	unchanged time.Duration = -2 // the timer keeps running
)

// run continues the call until it has an outcome, and then joins the open attempts.
func (x *exchange[R]) run(ctx context.Context, wait time.Duration) {
	var next <-chan time.Time
	for wait != finished {
		if wait != unchanged {
			next = time.After(wait)
		}
		select {
		case result := <-x.results:
			wait = x.receive(ctx, result)
		case <-next:
			wait = x.advance(ctx)
		case <-ctx.Done():
			wait = finished
		}
	}

	x.cancel()
	for len(x.open) > 0 {
		x.receive(ctx, <-x.results)
	}
}

func (x *exchange[R]) send(ctx context.Context, a *attempt) attemptResult[R] {
	resp, failed := x.do(x.conns.traced(ctx), x.conns.pinned(a.link.conn))
	return attemptResult[R]{a, resp, failed}
}

// hedgeDelay returns how long an attempt of this call may take before it is overdue.
func (x *exchange[R]) hedgeDelay(ctx context.Context) time.Duration {
	floor := minHedgeDelay
	if !x.toLeader() {
		floor = slowHedgeDelay
	} else if x.hedges != nil { // a batch or a session
		floor = batchHedgeDelay
	}
	return x.policy.delay(ctx, max(floor, x.conns.hedgeDelay))
}

// advance starts a retry or a hedge, if one is possible.
func (x *exchange[R]) advance(ctx context.Context) time.Duration {
	if x.rejection != nil {
		if inconclusive(x.rejection) {
			return unchanged // only the open attempts can tell the outcome
		}
		return finished
	}

	x.delay = x.hedgeDelay(ctx)
	x.noteOverdue(ctx)
	// An attempt without time for a response would only make the outcome unknown.
	if ctx.Err() != nil || retry.TimeLeft(ctx) < retry.MinAttempt/2 || len(x.open) == maxOpenAttempts {
		return x.delay
	}

	a, err := x.conns.begin(&x.route)
	if err != nil {
		x.last.err = err
		return finished
	}
	if a != nil {
		go func() { x.results <- x.send(ctx, a) }()
	}
	return x.delay
}

// noteOverdue records the open attempts that are overdue, and reports those that stay silent.
func (x *exchange[R]) noteOverdue(ctx context.Context) {
	for _, a := range x.open {
		age := time.Since(a.began)
		if age >= x.delay {
			a.overdue = true
			x.conns.suspect(a.link)
		}
		if age-a.reported >= silenceInterval {
			a.reported = age
			x.report(ctx, a.link.addr, errOverdue)
		}
	}
}

// report passes the result of an attempt to the outage log, and to onAttempt if it was not served.
func (x *exchange[R]) report(ctx context.Context, addr string, failed error) {
	if x.quiet {
		return
	}
	unserved := x.conns.noteAttempt(ctx, addr, failed)
	if unserved && x.onAttempt != nil {
		x.onAttempt(&retry.AttemptError{Addr: addr, Err: x.explain(x.conns, addr, failed)})
	}
}

// receive handles the end of an attempt.
func (x *exchange[R]) receive(ctx context.Context, r attemptResult[R]) time.Duration {
	defer x.conns.release(r.link)
	x.open = slices.DeleteFunc(x.open, func(a *attempt) bool { return a == r.attempt })
	x.report(ctx, r.link.addr, r.failed)
	if r.failed == nil {
		if !x.served {
			x.served = true
			x.resp = r.resp
			x.conns.noteServed(&x.route, r.attempt, leaderIn(r.resp))
		} else if x.effect == wire.Mutates && x.unknown == nil {
			// A second attempt was applied too, and its response is discarded.
			x.unknown = x.explain(x.conns, r.link.addr, errOverdue)
		}
		return finished
	}

	err := x.explain(x.conns, r.link.addr, r.failed)
	switch {
	case errors.Is(err, lease.ErrOutcomeUnknown):
		x.unknown = err
	case !errors.Is(err, lease.ErrUnavailable):
		return x.rejected(ctx, r, err)
	}

	switch {
	case x.served, x.rejection != nil && len(x.open) == 0:
		return finished
	case x.rejection != nil:
		return unchanged
	}
	return x.unserved(ctx, r, err)
}

// rejected handles a definite error. Another attempt of a mutation may have caused it, or may still
// succeed, so the open ones get the time that this one took.
func (x *exchange[R]) rejected(ctx context.Context, r attemptResult[R], err error) time.Duration {
	overloaded := lease.CodeOf(err) == lease.CodeExhausted
	if !overloaded { // shedding load is quick, and must not lead to more hedges
		x.conns.noteServed(&x.route, r.attempt, wire.LeaderOf(r.failed))
	} else if x.toLeader() {
		x.conns.noteResponse(r.link.addr, wire.LeaderOf(r.failed))
	}
	if x.rejection == nil || !inconclusive(err) {
		x.rejection = err
	}
	if len(x.open) == 0 || (x.effect == wire.Reads && !overloaded) {
		return finished
	}
	return time.Since(r.began) + x.hedgeDelay(ctx)
}

// inconclusive reports whether a rejection says nothing about the other attempts of its call.
func inconclusive(rejection error) bool {
	return errors.Is(lease.KeepUnknown(lease.ErrOutcomeUnknown, rejection), lease.ErrOutcomeUnknown)
}

// unserved handles an attempt that must be retried.
func (x *exchange[R]) unserved(ctx context.Context, r attemptResult[R], err error) time.Duration {
	if ctx.Err() == nil || r.overdue { // otherwise the node had too little time
		x.conns.suspect(r.link)
		if x.toLeader() {
			x.conns.noteFailure(r.link.addr, r.failed)
		}
	}

	x.last.add(ctx, r.failed, err)
	x.last.noteFutility(x.conns, r.link.addr, r.failed)
	if x.last.allFutile(x.conns) {
		return finished
	}

	x.retrying = true
	x.failures++
	delay, ok := retry.CallDelay(ctx, x.failures-1)
	if !ok {
		return retry.TimeLeft(ctx)
	}
	return delay
}

// leaderIn returns the leader that a response names, if any.
func leaderIn(resp any) wire.Leader {
	if named, ok := resp.(interface{ GetLeader() *leasepb.Leader }); ok {
		return wire.LeaderFromProto(named.GetLeader())
	}
	return wire.Leader{}
}
