package leasetest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file implements waiting for [Memory]. An acquire that finds its key held joins the key's queue as a
// waiter. A waiter can outlive its call for a while, so that a retry with the same request ID retains its
// position. No goroutine watches for expiries: the waiting calls check periodically, and whichever finds the
// key free grants it to the first waiter.

// anyOwner makes firstWaiterLocked consider all waiters.
const anyOwner = ""

// waiter is an entry in a key's wait queue.
type waiter struct {
	mutation      protocol.Mutation
	call          *waitingCall // nil between two calls
	reservedUntil time.Time    // when a waiter without a call loses its position
}

// waitingCall is a call that waits. Its outcome is set before done is closed.
type waitingCall struct {
	ctx      context.Context
	deadline time.Time
	done     chan struct{}
	outcome  lease.Outcome
	// sentAt becomes [lease.Result.SentAt], from which the holder counts its lease. It must precede the grant, and
	// is refreshed while the call waits, so that the wait does not use up the lease. It is 0 if the request has no
	// clock.
	sentAt time.Duration
}

// clockPollInterval is how often a waiting call or a watch reads the store's clock. A timer for the expiry would
// not do, because a test can advance that clock at any time.
const clockPollInterval = 100 * time.Millisecond

// wait implements a waiting acquire. It first lets earlier waiters have the key if it is free. It then tries an
// ordinary acquire, and joins the queue if the key is held.
func (m *Memory) wait(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if err := protocol.ValidateAcquire(req); err != nil {
		return lease.Result{}, err
	}
	if err := contextError(ctx); err != nil {
		return lease.Result{}, err
	}

	call := &waitingCall{ctx: ctx, deadline: time.Now().Add(req.Wait), done: make(chan struct{})}
	if req.Clock != nil {
		call.sentAt = req.Clock.Monotonic()
	}

	m.mu.Lock()
	m.grantIfFreeLocked(req.Key)
	s := m.beginEntryLocked()
	outcome := m.decideLocked(s, protocol.MutationOf(req))
	_, held := outcome.Err.(*lease.HeldError)
	if !held {
		m.mu.Unlock()
		outcome.Result.SentAt = call.sentAt
		return outcome.Result, outcome.Err
	}
	w := m.joinLocked(protocol.MutationOf(req), call)
	m.mu.Unlock()
	return m.awaitGrant(req, w, call)
}

// waitState is what a waiting call finds when it checks its key.
type waitState int

const (
	stillWaiting  waitState = iota
	waitCompleted           // the call has its outcome: it was granted, or a retry has replaced it
	waitCanceled
	waitTimedOut
)

// awaitGrant keeps call, of the waiter w, in the queue until it is complete, canceled or timed out.
func (m *Memory) awaitGrant(req lease.AcquireRequest, w *waiter, call *waitingCall) (lease.Result, error) {
	for {
		state, heldErr := m.pollWait(req, w, call)
		switch state {
		case waitCompleted:
			return call.outcome.Result, call.outcome.Err
		case waitCanceled:
			return lease.Result{}, fmt.Errorf("%w: %w", heldErr, context.Cause(call.ctx))
		case waitTimedOut:
			return lease.Result{}, heldErr
		case stillWaiting:
			if req.OnAttempt != nil {
				req.OnAttempt(heldErr)
			}
			untilExpiry := max(heldErr.Remaining, time.Millisecond)
			call.sleep(min(time.Until(call.deadline), untilExpiry, clockPollInterval))
		}
	}
}

// pollWait grants the key if it has expired, and ends call if it is canceled or timed out. Unless call is complete, it
// also returns the current rejection.
func (m *Memory) pollWait(req lease.AcquireRequest, w *waiter, call *waitingCall) (waitState, *lease.HeldError) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if req.Clock != nil {
		call.sentAt = req.Clock.Monotonic()
	}
	m.grantIfFreeLocked(req.Key)

	state := call.state()
	if state == waitCompleted {
		return state, nil
	}
	heldErr := m.heldErrorLocked(w)
	if state != stillWaiting {
		m.endCallLocked(w)
	}
	return state, heldErr
}

func (c *waitingCall) state() waitState {
	select {
	case <-c.done:
		return waitCompleted
	default:
	}
	switch {
	case c.ctx.Err() != nil:
		return waitCanceled
	case time.Now().Before(c.deadline):
		return stillWaiting
	default:
		return waitTimedOut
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

// beginEntryLocked begins a new log entry, and returns its time.
func (m *Memory) beginEntryLocked() entryTime {
	m.index++
	return entryTime{now: m.nowLocked(), wall: m.clock.Wall()}
}

// joinLocked enqueues the request. A retry keeps its position and ends the previous call.
func (m *Memory) joinLocked(mutation protocol.Mutation, call *waitingCall) *waiter {
	for _, w := range m.waitQueues[mutation.Key] {
		sameRequest := w.mutation.Owner == mutation.Owner && w.mutation.RequestID == mutation.RequestID
		if mutation.RequestID == "" || !sameRequest {
			continue
		}
		if w.call != nil {
			w.call.outcome.Err = m.heldErrorLocked(w)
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

// endCallLocked separates w from its call, which has timed out or was canceled. After a timeout, a waiter with a
// request ID keeps its position for up to a quarter of its TTL, so that a retry can resume it.
func (m *Memory) endCallLocked(w *waiter) {
	canceled := w.call.ctx.Err() != nil
	w.call = nil
	w.reservedUntil = time.Now().Add(protocol.MaxPollFor(w.mutation.TTL))
	if canceled || w.mutation.RequestID == "" {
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

// heldErrorLocked is the rejection of w, which is in the queue.
func (m *Memory) heldErrorLocked(w *waiter) *lease.HeldError {
	result := resultAt(m.keys[w.mutation.Key].record, m.nowLocked())
	return &lease.HeldError{
		Record:        result.Record,
		Remaining:     result.Remaining,
		QueuePosition: slices.Index(m.waitQueues[w.mutation.Key], w) + 1,
	}
}

// firstWaiterLocked returns the first waiter of owner that has an active call, or nil. On the way, it removes the
// waiters that have been without a call for too long.
func (m *Memory) firstWaiterLocked(key, owner string) *waiter {
	for _, w := range slices.Clone(m.waitQueues[key]) {
		ownerMatches := owner == anyOwner || w.mutation.Owner == owner
		switch {
		case w.call == nil && !time.Now().Before(w.reservedUntil):
			m.leaveLocked(w)
		case w.call != nil && w.call.ctx.Err() == nil && ownerMatches:
			return w
		}
	}
	return nil
}

// grantIfFreeLocked grants a free key to its first waiter.
func (m *Memory) grantIfFreeLocked(key string) {
	state := m.keys[key]
	if state == nil || !state.record.ExpiredAt(m.nowLocked()) {
		return
	}
	if w := m.firstWaiterLocked(key, anyOwner); w != nil {
		s := m.beginEntryLocked()
		m.grantLocked(s, w)
	}
}

// grantLocked applies w's acquire and completes its call.
func (m *Memory) grantLocked(s entryTime, w *waiter) {
	w.call.outcome = m.decideLocked(s, w.mutation)
	w.call.outcome.Result.SentAt = w.call.sentAt
	close(w.call.done)
	m.leaveLocked(w)
}

// releaseTo hands the key off to the waiter req.To.
func (m *Memory) releaseTo(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if err := protocol.ValidateRelease(req); err != nil {
		return lease.Result{}, err
	}
	if err := contextError(ctx); err != nil {
		return lease.Result{}, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.grantIfFreeLocked(req.Key)
	w := m.firstWaiterLocked(req.Key, req.To)
	// Only the owner of an unexpired lease is told that the recipient is not waiting. Any other caller gets the
	// result of an ordinary release.
	state := m.keys[req.Key]
	isOwner := state != nil && state.record.Owner == req.Owner && state.record.Epoch == req.Epoch
	if w == nil && isOwner && !state.record.ExpiredAt(m.nowLocked()) {
		return lease.Result{}, &lease.NotWaitingError{Key: req.Key, Owner: req.To}
	}

	s := m.beginEntryLocked()
	outcome := m.decideLocked(s, protocol.MutationOf(req))
	if outcome.Err == nil && w != nil {
		m.grantLocked(s, w)
	}
	return outcome.Result, outcome.Err
}
