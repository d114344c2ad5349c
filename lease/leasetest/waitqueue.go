package leasetest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file implements waiting for [Memory]. An acquire that finds its key held joins the key's queue as a
// waiter. A waiter can outlive its call for a while, so that a retry with the same request ID retains its
// position. No goroutine watches for expiries: the waiting calls check periodically, and whichever finds the
// key free grants it to the first waiter.

// waiter is an entry in a key's wait queue.
type waiter struct {
	mutation lease.Mutation
	call     *waitingCall // nil between two calls
	until    time.Time    // when a waiter without a call loses its position
}

// waitingCall is a call that waits. Its outcome is set before done is closed.
type waitingCall struct {
	ctx     context.Context
	end     time.Time // when the call times out
	done    chan struct{}
	outcome lease.Outcome
	// sentAt is a reading of the request's clock from before the grant, or 0 without a clock.
	sentAt time.Duration
}

// recheck is how often a waiting call polls the clock, which may be a manual one.
const recheck = 100 * time.Millisecond

// wait implements a waiting acquire.
func (m *Memory) wait(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if err := req.Validate(); err != nil {
		return lease.Result{}, err
	}
	if err := contextError(ctx); err != nil {
		return lease.Result{}, err
	}

	call := &waitingCall{ctx: ctx, end: time.Now().Add(req.Wait), done: make(chan struct{})}
	if req.Clock != nil {
		call.sentAt = req.Clock.Monotonic()
	}

	m.mu.Lock()
	m.serveLocked(req.Key)
	s := m.stepLocked()
	outcome := m.decideLocked(s, req.Mutation())
	held, rejected := outcome.Err.(*lease.HeldError)
	if !rejected {
		m.mu.Unlock()
		outcome.Result.SentAt = call.sentAt
		return outcome.Result, outcome.Err
	}
	w := m.joinLocked(req.Mutation(), call)
	m.mu.Unlock()
	return m.awaitGrant(req, w, call, held)
}

// awaitGrant keeps call, of the waiter w, in the queue until it is granted, canceled or timed out. held is
// the latest rejection. Each round grants the key if it has expired, and otherwise refreshes held.
func (m *Memory) awaitGrant(
	req lease.AcquireRequest, w *waiter, call *waitingCall, held *lease.HeldError,
) (lease.Result, error) {
	ctx := call.ctx
	for {
		m.mu.Lock()
		if req.Clock != nil {
			call.sentAt = req.Clock.Monotonic()
		}
		m.serveLocked(req.Key)
		over := !time.Now().Before(call.end)
		if w.call == call { // otherwise a retry has taken over the waiter
			held = m.heldLocked(w)
			if over || ctx.Err() != nil {
				m.detachLocked(w)
			}
		}
		m.mu.Unlock()

		select {
		case <-call.done:
			return call.outcome.Result, call.outcome.Err
		default:
		}

		switch {
		case ctx.Err() != nil:
			return lease.Result{}, fmt.Errorf("%w: %w", held, context.Cause(ctx))
		case over:
			return lease.Result{}, held
		}

		if req.OnAttempt != nil {
			req.OnAttempt(held)
		}
		untilExpiry := max(held.Remaining, time.Millisecond)
		call.sleep(min(time.Until(call.end), untilExpiry, recheck))
	}
}

// sleep waits for d, or until the call is complete or canceled.
func (c *waitingCall) sleep(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-c.done:
	case <-c.ctx.Done():
	case <-timer.C:
	}
}

// stepLocked begins a new log entry, and returns its time.
func (m *Memory) stepLocked() step {
	m.index++
	return step{now: m.nowLocked(), wall: m.clock.Wall()}
}

// joinLocked enqueues the request. A retry keeps its position and ends the previous call.
func (m *Memory) joinLocked(mutation lease.Mutation, call *waitingCall) *waiter {
	for _, w := range m.waitQueues[mutation.Key] {
		sameRequest := w.mutation.Owner == mutation.Owner && w.mutation.RequestID == mutation.RequestID
		if mutation.RequestID == "" || !sameRequest {
			continue
		}
		if w.call != nil {
			w.call.outcome.Err = m.heldLocked(w)
			close(w.call.done)
		}
		w.mutation = mutation
		w.call = call
		return w
	}
	w := &waiter{mutation: mutation, call: call}
	m.waitQueues[mutation.Key] = append(m.waitQueues[mutation.Key], w)
	return w
}

// detachLocked ends w's call. w keeps its position only if it has a request ID and was not
// canceled.
func (m *Memory) detachLocked(w *waiter) {
	gone := w.call.ctx.Err() != nil
	w.call = nil
	w.until = time.Now().Add(lease.MaxPollFor(w.mutation.TTL))
	if gone || w.mutation.RequestID == "" {
		m.leaveLocked(w)
	}
}

func (m *Memory) leaveLocked(w *waiter) {
	key := w.mutation.Key
	m.waitQueues[key] = slices.DeleteFunc(m.waitQueues[key], func(x *waiter) bool { return x == w })
	if len(m.waitQueues[key]) == 0 {
		delete(m.waitQueues, key)
	}
}

// heldLocked is the rejection of w, which is in the queue.
func (m *Memory) heldLocked(w *waiter) *lease.HeldError {
	result := resultAt(m.keys[w.mutation.Key].record, m.nowLocked())
	return &lease.HeldError{
		Record:        result.Record,
		Remaining:     result.Remaining,
		QueuePosition: slices.Index(m.waitQueues[w.mutation.Key], w) + 1,
	}
}

// headLocked returns the first waiter with an active call, or nil. A non-empty owner must match. On the
// way, it removes the waiters that have been without a call for too long.
func (m *Memory) headLocked(key, owner string) *waiter {
	for _, w := range slices.Clone(m.waitQueues[key]) {
		ownerMatches := owner == "" || w.mutation.Owner == owner
		switch {
		case w.call == nil && !time.Now().Before(w.until):
			m.leaveLocked(w)
		case w.call != nil && w.call.ctx.Err() == nil && ownerMatches:
			return w
		}
	}
	return nil
}

// serveLocked grants a free key to its first waiter.
func (m *Memory) serveLocked(key string) {
	state := m.keys[key]
	if state == nil || !state.record.ExpiredAt(m.nowLocked()) {
		return
	}
	if w := m.headLocked(key, ""); w != nil {
		s := m.stepLocked()
		m.grantLocked(s, w)
	}
}

// grantLocked applies w's acquire and completes its call.
func (m *Memory) grantLocked(s step, w *waiter) {
	w.call.outcome = m.decideLocked(s, w.mutation)
	w.call.outcome.Result.SentAt = w.call.sentAt
	close(w.call.done)
	m.leaveLocked(w)
}

// releaseTo hands the key off to the waiter req.To.
func (m *Memory) releaseTo(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if err := req.Validate(); err != nil {
		return lease.Result{}, err
	}
	if err := contextError(ctx); err != nil {
		return lease.Result{}, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.serveLocked(req.Key)
	w := m.headLocked(req.Key, req.To)
	state := m.keys[req.Key]
	isOwner := state != nil && state.record.Owner == req.Owner && state.record.Epoch == req.Epoch
	if w == nil && isOwner && !state.record.ExpiredAt(m.nowLocked()) {
		return lease.Result{}, &lease.NotWaitingError{Key: req.Key, Owner: req.To}
	}

	s := m.stepLocked()
	outcome := m.decideLocked(s, req.Mutation())
	if outcome.Err == nil && w != nil {
		m.grantLocked(s, w)
	}
	return outcome.Result, outcome.Err
}
