package client

import (
	"context"
	"errors"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file decides what a call does when one of its attempts ends. An attempt is one request to one node. A slow
// attempt is duplicated ("hedged") at another node, so several attempts can be open at once. An attempt ends in one of
// four ways:
//
//	success    The call returns the response.
//	rejection  A definite error, such as "held". A mutation first waits for its other attempts, which may succeed.
//	overload   A rejection for lack of capacity. Any call first waits for its other attempts.
//	unserved   The node was unavailable, or did not respond. The call retries.
//
// x.outcome collects the results for the caller. x.conns, which all calls share, learns which nodes work.

// handleResult handles the end of an attempt, and returns what the call does next.
func (x *exchange[R]) handleResult(ctx context.Context, r attemptResult[R]) nextStep {
	defer x.conns.release(r.use)
	x.route.removeAttempt(r.attempt)
	x.report(ctx, r.link.addr, r.grpcErr)
	if r.grpcErr == nil {
		x.handleSuccess(r)
		return nextStep{action: finishCall}
	}

	err := x.rpc.explain(x.conns, r.link.addr, r.grpcErr)
	switch {
	case errors.Is(err, lease.ErrOutcomeUnknown):
		x.outcome.noteUnknown(err)
		return x.handleUnserved(ctx, r, err)
	case errors.Is(err, lease.ErrUnavailable):
		return x.handleUnserved(ctx, r, err)
	case lease.CodeOf(err) == lease.CodeExhausted:
		return x.handleOverload(ctx, r, err)
	default:
		return x.handleRejection(ctx, r, err)
	}
}

// handleSuccess makes the first successful response the result of the call.
func (x *exchange[R]) handleSuccess(r attemptResult[R]) {
	if !x.outcome.succeeded {
		x.outcome.noteSuccess(r.reply)
		x.noteServed(r.attempt, leaderIn(r.reply.resp))
		return
	}
	if x.rpc.effect == wire.Mutates && x.outcome.unknownErr == nil {
		x.noteDiscardedSuccess(r)
	}
}

// noteServed records that the attempt a has got a result or a rejection, which names that leader.
func (x *exchange[R]) noteServed(a *attempt, leader wire.Leader) {
	if x.route.toLeader() || (a.paid && !x.rpc.quiet) { // a node without a leader serves the other calls too
		x.conns.reward(a.payment)
	}
	if x.rpc.renews {
		x.conns.stand()
	}
	if !x.route.toLeader() {
		return
	}
	x.route.policy.observe(time.Since(a.began)) // adjusts the hedge delay
	for _, overtaken := range x.route.openAttempts {
		if overtaken.overdue && overtaken.began.Before(a.began) {
			x.conns.noteOverdue(overtaken.link) // even if it has received something else meanwhile
		}
	}
	x.conns.noteResponse(a.link, leader)
}

// noteDiscardedSuccess handles the second successful attempt of a mutation. The caller gets only the first response,
// so for the caller, this attempt is like one that was applied and whose response was lost.
func (x *exchange[R]) noteDiscardedSuccess(r attemptResult[R]) {
	lostResponse := x.rpc.explain(x.conns, r.link.addr, errOverdue)
	x.outcome.noteUnknown(lostResponse)
}

// handleRejection handles a definite error, such as that the key is held.
func (x *exchange[R]) handleRejection(ctx context.Context, r attemptResult[R], err error) nextStep {
	if !retry.Unserved(err) { // a rollback is this client's own verdict
		x.noteServed(r.attempt, wire.LeaderOf(r.grpcErr))
	}
	x.outcome.noteRejection(err)
	if x.rpc.effect == wire.Reads {
		return nextStep{action: finishCall}
	}
	// Another attempt of this same mutation may have been applied first, and so have caused the rejection.
	return x.waitForOthers(ctx, r.attempt)
}

// handleOverload handles a rejection for lack of capacity. Unlike handleRejection, it earns no tokens and does not
// record the latency. An overloaded node rejects quickly, and either would make the client hedge more.
func (x *exchange[R]) handleOverload(ctx context.Context, r attemptResult[R], err error) nextStep {
	if x.route.toLeader() { // the call needs the leader, so remember which node that is
		x.conns.noteResponse(r.link, wire.LeaderOf(r.grpcErr))
	}
	x.outcome.noteRejection(err)
	return x.waitForOthers(ctx, r.attempt) // another attempt may still be served
}

// waitForOthers delays the end of a rejected call while other attempts are open. They get as much time as the rejected
// attempt took, plus the delay after which an attempt counts as slow.
func (x *exchange[R]) waitForOthers(ctx context.Context, rejected *attempt) nextStep {
	x.cancelTicket()
	if len(x.route.openAttempts) == 0 {
		return nextStep{action: finishCall}
	}
	return wakeAfter(time.Since(rejected.began) + x.hedgeDelay(ctx))
}

// handleUnserved handles an attempt that got neither a result nor a rejection. It schedules a retry, unless another
// attempt of the call has already succeeded or been rejected.
func (x *exchange[R]) handleUnserved(ctx context.Context, r attemptResult[R], err error) nextStep {
	if x.outcome.succeeded {
		return nextStep{action: finishCall}
	}
	if !x.outcome.isRejected() {
		return x.scheduleRetry(ctx, r, err)
	}
	// The call was rejected, and only waits for its other attempts, one of which can still succeed.
	if len(x.route.openAttempts) > 0 {
		return nextStep{action: keepWaiting}
	}
	return nextStep{action: finishCall}
}

// noteFailure steers later attempts away from the node at which r has failed.
func (x *exchange[R]) noteFailure(r attemptResult[R]) {
	if x.route.toLeader() {
		x.conns.noteFailure(r.link, r.grpcErr)
	} else {
		x.conns.markFailing(r.link)
	}
}

// scheduleRetry records the failure of r, and requests the next attempt.
func (x *exchange[R]) scheduleRetry(ctx context.Context, r attemptResult[R], err error) nextStep {
	// If the end of ctx has cut the attempt short, the node is to blame only if its response was already overdue.
	nodeIsToBlame := ctx.Err() == nil || r.overdue
	if nodeIsToBlame {
		x.noteFailure(r)
	}

	// Remember the error for the caller. Stop if every address is a "dead end" that is not worth a retry, for example
	// because it belongs to another cluster.
	x.outcome.lastErr.add(ctx, r.grpcErr, err)
	x.outcome.lastErr.noteIfDeadEnd(x.conns, r.link.addr, r.grpcErr)
	if x.outcome.lastErr.onlyDeadEnds(x.conns) {
		return nextStep{action: finishCall}
	}
	return x.requestAttempt(ctx)
}

// leaderIn returns the leader that a response names, if any.
func leaderIn(resp any) wire.Leader {
	if named, ok := resp.(interface{ GetLeader() *leasepb.Leader }); ok {
		return wire.LeaderFromProto(named.GetLeader())
	}
	return wire.Leader{}
}
