package client

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A [wait] is an Acquire that waits for its key, by sending a series of "polls". This file runs one poll on its own
// goroutine, and reports the result to the wait as an event.

// A poll times out one TTL after its response was due, because a later grant would have expired on arrival. These
// constants are the limits of that extra time.
const (
	minPollTimeout = 2 * time.Second
	maxPollTimeout = 30 * time.Second
)

// poll is one request of a [wait]: an acquire that the leader keeps in the key's queue for a limited time.
type poll struct {
	number int // counts the polls of a wait, from 1
	conn   use
	length time.Duration // how long the poll may stay in the queue
	began  time.Time
}

// pollEventKind says what has happened to a poll. Normally its only event is pollEnded. A slow poll has two:
//
//	0 s  The poll is sent, with a length of 2 s.
//	2 s  Its response is due, but none arrives.
//	3 s  pollOverdue: the wait counts it as failed, and tries another node.
//	4 s  pollServedLate: the response arrives after all, and may be a grant.
type pollEventKind int

const (
	pollEnded      pollEventKind = iota // the poll has ended in time, with any result
	pollOverdue                         // its response is late, but the request stays open
	pollServedLate                      // an overdue poll got a grant or a rejection
	pollFailedLate                      // an overdue poll got neither
)

// pollEvent is what the goroutine of a poll reports to its wait.
type pollEvent struct {
	poll
	kind    pollEventKind
	sentAt  time.Duration // on the wait's clock; a grant counts from here
	resp    *leasepb.Result
	grpcErr error // nil for a grant
	// unservedErr is set if the node did not respond, or was unavailable. It is grpcErr as the caller should see it.
	unservedErr error
}

// reportsHeldOnTime reports whether the poll has ended normally: with "held", and without becoming overdue.
func (e pollEvent) reportsHeldOnTime() bool {
	return e.kind == pollEnded && lease.CodeOf(wire.FromCall(e.grpcErr, wire.Mutates)) == lease.CodeHeld
}

// runPoll connects, sends a poll and delivers its events.
func (w *wait) runPoll(ctx context.Context, p poll, request *leasepb.AcquireRequest, timeout time.Duration) {
	conns := w.client.conns
	dialEnded := conns.awaitDialBriefly(ctx, p.conn.link)
	if !dialEnded { // the wait tries another node, while gRPC keeps connecting
		conns.noteOverdue(p.conn.link)
		w.recordAndDeliver(ctx, pollEvent{poll: p, kind: pollEnded, grpcErr: wire.Unsent(errOverdue)})
		return
	}

	stopOverdueTimer := w.startOverdueTimer(ctx, p)
	pollCtx, cancel := context.WithTimeout(conns.traced(ctx), timeout)
	defer cancel()

	e := pollEvent{poll: p, sentAt: w.clock.Monotonic()}
	leaseService := leasepb.NewLeaseServiceClient(conns.pinned(p.conn.via)) // pinned requests name the expected cluster
	e.resp, e.grpcErr = leaseService.Acquire(pollCtx, request)
	wasOverdue := stopOverdueTimer()
	served := !retry.Unserved(wire.FromCall(e.grpcErr, wire.Mutates)) // with a grant or a rejection
	if served {
		conns.pollHedges.observe(max(0, time.Since(p.began)-p.length))
	}
	switch {
	case !wasOverdue:
		e.kind = pollEnded
		w.recordAndDeliver(ctx, e)
	case served:
		e.kind = pollServedLate
		w.recordAndDeliver(ctx, e)
	default:
		e.kind = pollFailedLate
		w.deliver(ctx, e) // the failure was recorded when the poll became overdue
	}
}

// startOverdueTimer delivers pollOverdue if the response to p is late. If the timer has fired, stop() waits until that
// event is delivered, so that the poll's events stay in order.
func (w *wait) startOverdueTimer(ctx context.Context, p poll) (stop func() (fired bool)) {
	delivered := make(chan struct{})
	toleratedLatency := w.client.conns.pollHedges.delay(ctx, slowHedgeDelay) // based on recent responses
	timer := time.AfterFunc(p.length+toleratedLatency, func() {
		defer close(delivered)
		p.conn.link.overduePolls.Add(1)
		w.client.conns.noteOverdue(p.conn.link)
		w.recordAndDeliver(ctx, pollEvent{poll: p, kind: pollOverdue, grpcErr: errOverdue})
	})
	return func() bool {
		fired := !timer.Stop()
		if fired {
			<-delivered
			p.conn.link.overduePolls.Add(-1)
		}
		return fired
	}
}

// recordAndDeliver records whether the node has served the poll, and then delivers e. The recording is not left to the
// receiver of e, because it is needed even if the wait has ended and receives no more events.
func (w *wait) recordAndDeliver(ctx context.Context, e pollEvent) {
	conns := w.client.conns
	unserved := conns.noteAttempt(ctx, e.conn.addr, e.grpcErr) // for the log of outages
	if unserved {
		e.unservedErr = w.rpc().explain(conns, e.conn.addr, e.grpcErr)
		w.outcome.noteUnserved(e.unservedErr)
	}
	w.deliver(ctx, e)
}

// deliver passes e to the wait, unless that has ended.
func (w *wait) deliver(ctx context.Context, e pollEvent) {
	select {
	case w.events <- e:
	case <-ctx.Done():
	}
}
