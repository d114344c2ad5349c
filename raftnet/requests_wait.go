package raftnet

import (
	"context"
	"errors"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file has the methods of [Node] for acquires that wait for a held key. The queues themselves are in
// n.waits; see [waitQueues].

// Wait commits an acquire. While the key is held, the acquire stays in the key's wait queue for up to lp.Wait.
// The result is that of [Node.Propose] for one mutation.
//
// One call is a "poll". To wait for longer, a client sends a series of overlapping polls with the same request
// ID, which form one "attempt". If a poll times out, or a newer one replaces it, it returns a
// [*lease.HeldError] with the queue position.
//
// Polls can arrive out of order. The newer of two is the one with the larger lp.Waited, the time that the client has
// waited so far, or else the later arrival. An older poll that arrives late also waits, and takes over if the newer one
// finishes first.
//
// When this node loses leadership or its quorum, polls whose acquire has not yet been proposed to Raft fail with
// [lease.ErrUnavailable]. Too many waiters, or too many polls per attempt, cause a [*lease.ExhaustedError].
//
// When ctx is done, the attempt leaves the queue immediately, unless it has another poll or this one was
// replaced. A grant that races with the cancellation is released.
func (n *Node) Wait(ctx context.Context, lp protocol.Poll) (lease.Result, error) {
	if !n.IsLeader() {
		return lease.Result{}, n.notLeader()
	}
	quorumLost := *n.monitor.quorumLost.Load() // closed when no quorum responds to pings
	select {
	case <-quorumLost:
		return lease.Result{}, n.monitor.noQuorum()
	default:
	}

	if err := n.admission.admit(ctx, lp.Mutation.Key); err != nil {
		return lease.Result{}, err
	}
	n.CountRequest(ctx)
	p, err := n.waits.join(ctx, lp)
	if err != nil {
		return lease.Result{}, err
	}
	outcome := n.awaitPoll(ctx, p, quorumLost)
	return outcome.Result, outcome.Err
}

// awaitPoll returns the outcome of p. It ends the poll when its time is up, when quorumLost is closed, or
// when ctx is done.
//
// pollExpired() asks the queue to end the poll. The loop still waits for p.done after that, because the acquire may
// already have been proposed, and may yet be granted.
func (n *Node) awaitPoll(ctx context.Context, p *poll, quorumLost <-chan struct{}) protocol.Outcome {
	timer := time.NewTimer(waitWithin(ctx, p.maxWait))
	defer timer.Stop()

	hasQuorum := true
	for {
		select {
		case <-p.done:
			if _, held := errors.AsType[*lease.HeldError](p.outcome.Err); held && !hasQuorum {
				return protocol.Outcome{Err: n.monitor.noQuorum()} // "held" may be stale if there is a new leader
			}
			return p.outcome
		case <-quorumLost:
			hasQuorum = false
			quorumLost = nil // a closed channel would be selected again
			n.waits.pollExpired(p)
		case <-timer.C:
			n.waits.pollExpired(p)
		case <-ctx.Done():
			return n.waits.pollCanceled(p, context.Cause(ctx))
		case <-n.ctx.Done():
			return n.waits.pollCanceled(p, errors.New("this node is stopping"))
		}
	}
}

// Waiters returns a page of the waiters for a key, if this node is the leader. The request must be
// valid and set a page size. Each page is a consistent view and needs no log entry. Call
// [Node.ConfirmLeadership] to rule out a stale leader.
func (n *Node) Waiters(req lease.WaitersRequest) (lease.WaitersPage, error) {
	if !n.IsLeader() {
		return lease.WaitersPage{}, n.notLeader()
	}
	return n.waits.waiters(req), nil
}

// waitWithin returns how long a poll can wait so that its caller still receives the response
// before the deadline of ctx.
func waitWithin(ctx context.Context, wait time.Duration) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return wait
	}
	const maxReserve = 50 * time.Millisecond
	left := time.Until(deadline)
	reserve := min(maxReserve, left/10) // for the response to travel
	return min(wait, left-reserve)
}
