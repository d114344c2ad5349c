package client

import (
	"context"
	"time"

	"google.golang.org/grpc/connectivity"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file runs one poll of a [wait], which is an Acquire that waits for its key. Each poll has a goroutine, which
// calls [wait.connect] and then [wait.runPoll], and delivers the result to the wait's event loop in wait.go.
//
// A node should respond when the poll's length, its time in the key's queue, is over. The client allows it some extra
// time, the hedge delay, which adapts to the observed latency. For example, with a length of 2 s and a hedge delay of 1
// s:
//
//	0 s  The poll is sent.
//	2 s  Its response is due, but none arrives.
//	3 s  The poll is "overdue". A first result reports it as failed, so that the wait tries another node.
//	4 s  The response arrives after all. It is delivered as a second, "late" result, since it may be a grant.

// A poll times out one TTL after its response was due, because a later grant would have expired on arrival.
// These constants bound that extra time.
const (
	minPollTimeout = 2 * time.Second
	maxPollTimeout = 30 * time.Second
)

// pollResult describes one poll of a [wait], and how it has ended. A slow poll has two results: one when
// it becomes overdue, and one when it ends.
type pollResult struct {
	number  int // counts the polls of a wait, from 1
	conn    *longConn
	length  time.Duration // how long the poll may stay in the queue
	began   time.Time
	sentAt  time.Duration // on the wait's clock; a grant counts from here
	resp    *leasepb.Result
	grpcErr error // nil for a grant
	// unservedErr is set if the poll was not "served": the node did not respond, or was unavailable. It is grpcErr as
	// the caller should see it. A rejection such as "held", or a cancellation, leaves it nil.
	unservedErr error
	overdue     bool // this is the first result of a slow poll, which is still open
	late        bool // this is the second result of a slow poll
}

// repeatsFailure reports whether r is a late result that was not served. That is nothing new, because the poll
// already counted as failed when it became overdue.
func (r pollResult) repeatsFailure() bool {
	return r.late && retry.Unserved(wire.FromCall(r.grpcErr, wire.Mutates))
}

// reportsHeldOnTime reports whether the poll has ended normally: with "held", and without becoming overdue.
func (r pollResult) reportsHeldOnTime() bool {
	return !r.late && lease.CodeOf(wire.FromCall(r.grpcErr, wire.Mutates)) == lease.CodeHeld
}

// connect waits for the connection of r, and reports whether to send the poll. If connecting is slow,
// the poll fails as not sent, but connecting continues for the sake of later polls.
func (w *wait) connect(ctx context.Context, r pollResult) bool {
	c := w.client.conns
	connected := c.connectsSoon(ctx, r.conn)
	if connected {
		return true
	}
	r.grpcErr = wire.Unsent(errOverdue)
	w.deliver(ctx, r)

	// w.deliver() has retired the connection, so that later polls open another. Undo that if it was only slow.
	settled := r.conn.awaitConnected(ctx)
	if settled && r.conn.GetState() == connectivity.Ready {
		c.reinstate(r.conn)
	}
	return false
}

// runPoll sends a poll and delivers its result. An overdue poll is reported as failed, so that the
// next goes elsewhere, but it stays open: it may carry the grant.
func (w *wait) runPoll(ctx context.Context, r pollResult, p *leasepb.AcquireRequest, timeout time.Duration) {
	c := w.client.conns
	overdue := r
	reported := make(chan struct{})
	overdue.grpcErr = errOverdue
	overdue.overdue = true
	slow := time.AfterFunc(r.length+c.hedges.delay(ctx, slowHedgeDelay), func() {
		defer close(reported)
		w.deliver(ctx, overdue)
	})
	pollCtx, cancel := context.WithTimeout(c.traced(ctx), timeout)
	defer cancel()

	r.sentAt = w.clock.Monotonic()
	r.resp, r.grpcErr = leasepb.NewLeaseServiceClient(c.pinned(r.conn)).Acquire(pollCtx, p)
	r.late = !slow.Stop()
	if r.late {
		<-reported // the overdue result must be delivered first
		if !r.repeatsFailure() {
			// The node was only slow. Use its connection again, and let the hedge delay adapt to its latency.
			c.reinstate(r.conn)
			c.hedges.observe(time.Since(r.began) - r.length)
		}
	}
	w.deliver(ctx, r)
}

// deliver passes r to the wait, unless that has ended. It also reports the poll to the outage log. If the poll
// was not served, it retires the connection, so that later polls open another.
func (w *wait) deliver(ctx context.Context, r pollResult) {
	c := w.client.conns
	unserved := false
	if !r.repeatsFailure() {
		unserved = c.noteAttempt(ctx, r.conn.addr, r.grpcErr)
	}
	if unserved {
		err := w.rpc().explain(c, r.conn.addr, r.grpcErr)
		r.unservedErr = err
		w.lastUnservedErr.Store(&err)
		c.retire(r.conn)
	}
	select {
	case w.results <- r:
	case <-ctx.Done():
	}
}

// noteAdmitted is called when a poll was granted or queued. If an earlier poll was rejected for overload, it
// tells the client's pacer, which spaces the retries of all waits, that they can speed up again.
func (w *wait) noteAdmitted() {
	if w.awaitsAdmission {
		w.awaitsAdmission = false
		w.client.conns.pacer.Admitted()
	}
}
