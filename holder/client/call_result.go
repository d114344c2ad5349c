package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file handles the end of an attempt. An [exchange] is the state of one call, and because of hedges,
// several of its attempts can be in flight (x.openAttempts). Each ends in one of three ways:
//
//   - With a result. The first is stored in x.resp, sets x.served, and ends the call.
//   - With a rejection, which is stored in x.rejection. No new attempt starts, but an open one can still
//     succeed.
//   - Unserved. The attempt is retried after a backoff.
//
// The event loop in call.go has one timer, at which it starts the next attempt or stops waiting. The functions
// here return the new duration of that timer, keepTimer to leave it as it is, or callFinished to end the call.

// receive handles the end of an attempt. It is also called for the attempts that end after the call has its
// outcome.
func (x *exchange[R]) receive(ctx context.Context, r attemptResult[R]) time.Duration {
	defer x.conns.release(r.link)
	x.openAttempts = slices.DeleteFunc(x.openAttempts, func(a *attempt) bool { return a == r.attempt })
	x.report(ctx, r.link.addr, r.grpcErr)

	// The call returns the first result that arrives.
	if r.grpcErr == nil {
		if !x.served {
			x.served = true
			x.resp = r.resp
			x.conns.noteServed(&x.route, r.attempt, leaderIn(r.resp))
		} else if x.effect == wire.Mutates && x.unknownErr == nil {
			// A second attempt of this mutation was applied too. The caller never sees its response, so record
			// it like an attempt that got none (errOverdue).
			x.unknownErr = x.explain(x.conns, r.link.addr, errOverdue)
		}
		return callFinished
	}

	// Convert the gRPC error to one of package lease. ErrOutcomeUnknown and ErrUnavailable mean unserved, and any other
	// is a rejection. An unknown outcome is remembered, because the call must then not report that nothing was applied.
	err := x.explain(x.conns, r.link.addr, r.grpcErr)
	switch {
	case errors.Is(err, lease.ErrOutcomeUnknown):
		x.unknownErr = err
	case !errors.Is(err, lease.ErrUnavailable):
		return x.handleRejection(ctx, r, err)
	}

	// The attempt was not served. It needs a retry only if no other attempt was served either.
	switch {
	case x.served:
		return callFinished
	case x.rejection != nil && len(x.openAttempts) == 0:
		return callFinished
	case x.rejection != nil:
		return keepTimer
	}
	return x.handleUnserved(ctx, r, err)
}

// handleRejection handles a definite error, and returns how long to wait for the open attempts.
//
// They still matter for a mutation: one of them may have been applied, and have caused this error. So they get
// as much time as the rejected attempt took, plus a hedge delay.
func (x *exchange[R]) handleRejection(ctx context.Context, r attemptResult[R], err error) time.Duration {
	// Learn from the response who the leader is. noteServed() also feeds the latency into the hedge delay, which
	// noteResponse() does not. An overloaded node rejects quickly, so its latency would cause earlier hedges, and more
	// load.
	overloaded := lease.CodeOf(err) == lease.CodeExhausted
	if !overloaded {
		x.conns.noteServed(&x.route, r.attempt, wire.LeaderOf(r.grpcErr))
	} else if x.toLeader() {
		x.conns.noteResponse(r.link.addr, wire.LeaderOf(r.grpcErr))
	}

	// An inconclusive rejection does not replace an earlier one.
	if x.rejection == nil || !inconclusive(err) {
		x.rejection = err
	}
	readIsAnswered := x.effect == wire.Reads && !overloaded
	if len(x.openAttempts) == 0 || readIsAnswered {
		return callFinished
	}
	return time.Since(r.began) + x.hedgeDelay(ctx)
}

// inconclusive reports whether a rejection says nothing about the other attempts of its call.
//
// For example, one node can reject an attempt for overload while another applies it. These are the rejections
// after which [lease.KeepUnknown] leaves an outcome unknown.
func inconclusive(rejection error) bool {
	return errors.Is(lease.KeepUnknown(lease.ErrOutcomeUnknown, rejection), lease.ErrOutcomeUnknown)
}

// handleUnserved handles an attempt that must be retried, and returns the backoff.
func (x *exchange[R]) handleUnserved(ctx context.Context, r attemptResult[R], err error) time.Duration {
	// Steer later attempts away from this node, unless the attempt failed only because ctx ended before it was overdue.
	if ctx.Err() == nil || r.overdue {
		x.conns.markSuspected(r.link)
		if x.toLeader() {
			x.conns.noteFailure(r.link.addr, r.grpcErr)
		}
	}

	// Remember the error for the caller. Stop if no address is worth a retry, as when all belong to another
	// cluster.
	x.lastErr.add(ctx, r.grpcErr, err)
	x.lastErr.noteFutility(x.conns, r.link.addr, r.grpcErr)
	if x.lastErr.allFutile(x.conns) {
		return callFinished
	}

	x.retrying = true // the next attempt is a retry, not a hedge
	x.failures++
	delay, ok := retry.CallDelay(ctx, x.failures-1)
	if !ok { // no time for a retry, but an open attempt may still succeed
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
