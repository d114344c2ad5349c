package client

import (
	"context"
	"time"

	"google.golang.org/grpc/connectivity"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// After its time in the queue, a poll stays open for a TTL within these bounds. A later grant would
// have expired on arrival.
const (
	minPollTimeout = 2 * time.Second
	maxPollTimeout = 30 * time.Second
)

// pollResult describes one poll of a [wait], and how it has ended. A slow poll has two results: one when
// it becomes overdue, and one when it ends.
type pollResult struct {
	number int // counts the polls of a wait, from 1
	conn   *longConn
	length time.Duration // how long the poll may stay in the queue
	began  time.Time
	sentAt time.Duration // on the wait's clock; a grant counts from here
	resp   *leasepb.Result
	failed error // as gRPC reported it
	// unserved is the error of a poll that no node served, unless it was canceled.
	unserved error
	// overdue marks the report of a poll that is still open, and late the result that follows it.
	overdue, late bool
}

// repeatsFailure reports whether r only ends a poll that has already failed by being overdue.
func (r pollResult) repeatsFailure() bool {
	return r.late && retry.Unserved(wire.FromCall(r.failed, wire.Mutates))
}

// connect waits for the connection of r, and reports whether to send the poll. If connecting is slow,
// the poll fails as not sent, but connecting continues for the sake of later polls.
func (w *wait) connect(ctx context.Context, r pollResult) bool {
	c := w.client.conns
	connected := c.connectsSoon(ctx, r.conn)
	if connected {
		return true
	}
	r.failed = wire.Unsent(errOverdue)
	w.deliver(ctx, r)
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
	overdue.failed = errOverdue
	overdue.overdue = true
	slow := time.AfterFunc(r.length+c.hedges.delay(ctx, slowHedgeDelay), func() {
		defer close(reported)
		w.deliver(ctx, overdue)
	})
	open, cancel := context.WithTimeout(c.traced(ctx), timeout)
	defer cancel()

	r.sentAt = w.clock.Monotonic()
	r.resp, r.failed = leasepb.NewLeaseServiceClient(c.pinned(r.conn)).Acquire(open, p)
	r.late = !slow.Stop()
	if r.late {
		<-reported
		if !r.repeatsFailure() {
			c.reinstate(r.conn)
			c.hedges.observe(time.Since(r.began) - r.length)
		}
	}
	w.deliver(ctx, r)
}

// deliver passes r to the wait, unless that has ended.
func (w *wait) deliver(ctx context.Context, r pollResult) {
	c := w.client.conns
	unserved := false
	if !r.repeatsFailure() {
		unserved = c.noteAttempt(ctx, r.conn.addr, r.failed)
	}
	if unserved {
		err := w.rpc().explain(c, r.conn.addr, r.failed)
		r.unserved = err
		w.unserved.Store(&err)
		c.retire(r.conn)
	}
	select {
	case w.results <- r:
	case <-ctx.Done():
	}
}

// noteAdmitted records that a poll was granted or queued.
func (w *wait) noteAdmitted() {
	if w.paced {
		w.paced = false
		w.client.conns.pacer.Admitted()
	}
}
