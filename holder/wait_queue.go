package holder

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// minWait is the time that a waiting acquire needs to get a response from the store. A caller with less time left does
// not queue.
const minWait = 2 * retry.MinAttempt

// waitQueues orders the goroutines of one holder that wait for the same key. Only the first sends requests to the
// store, and it shares the errors that it gets with the others, through [waitQueues.report].
//
// Waiting here costs no place in the store's own queue: a request says how long its caller has already waited,
// and the store orders waiters by that time. The zero value is ready to use.
type waitQueues struct {
	mu    sync.Mutex
	byKey map[string]*waitQueue
}

type waitQueue struct {
	waiters []*waiter // never empty
	lastErr error     // why the store has not granted the key, or nil if that is not known yet
}

// waiter is one waiting call.
type waiter struct {
	// Every waiter is woken when it becomes the first. With wantsUpdates, it is also woken for each error from the
	// store, so that it can tell its caller why it is still waiting.
	wantsUpdates bool
	wake         chan struct{}
	ahead        int // how many waiters precede it
}

// awaitTurn waits until this call of Await or Run is the first waiter for its key. The caller must call leave() when
// it has finished with the store, even after an error, to let the next waiter proceed.
func (call *acquisition) awaitTurn(ctx context.Context) (leave func(), err error) {
	queues := &call.holder.waiting
	key := call.req.Key
	deadline, hasDeadline := ctx.Deadline()
	outOfTime := func() bool { return ctx.Err() != nil || (hasDeadline && time.Until(deadline) <= minWait) }
	if outOfTime() { // skip the queue, and make a single attempt
		return func() {}, nil
	}

	w := &waiter{wantsUpdates: call.notify != nil, wake: make(chan struct{}, 1)}
	queue := queues.join(key, w)
	remove := sync.OnceFunc(func() { queues.remove(key, w) })
	leave = remove
	if hasDeadline {
		// Leave the queue as soon as too little time remains for a grant. Suppose that callers arrive every
		// 10 ms, each with a timeout of 1 s. If each stayed until its deadline, the next would become the first
		// with only 10 ms left, and none would ever get the key.
		//
		// The removal only lets the next waiter move up. This call stays in the loop below, and fails when ctx ends.
		early := time.AfterFunc(time.Until(deadline)-minWait, remove)
		leave = func() {
			early.Stop()
			remove()
		}
	}

	hasWaited := false
	for {
		first, why := queues.status(key, queue, w)
		// There was enough time before the loop, but waiting may have used it up.
		turnCameTooLate := first && hasWaited && outOfTime()
		switch {
		case first && !turnCameTooLate:
			return leave, nil
		case ctx.Err() != nil:
			return leave, retry.GiveUp(ctx, why, nil)
		case w.wantsUpdates:
			call.notify(why)
		}
		select {
		case <-w.wake:
		case <-ctx.Done():
		}
		hasWaited = true
	}
}

func (s *waitQueues) join(key string, w *waiter) *waitQueue {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byKey == nil {
		s.byKey = map[string]*waitQueue{}
	}
	queue := s.byKey[key]
	if queue == nil {
		queue = &waitQueue{}
		s.byKey[key] = queue
	}
	w.ahead = len(queue.waiters)
	queue.waiters = append(queue.waiters, w)
	return queue
}

// remove takes w out of the queue, and wakes the waiter that is then the first.
func (s *waitQueues) remove(key string, w *waiter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	queue := s.byKey[key]
	queue.waiters = slices.Delete(queue.waiters, w.ahead, w.ahead+1)
	for _, behind := range queue.waiters[w.ahead:] {
		behind.ahead--
	}
	if len(queue.waiters) == 0 {
		delete(s.byKey, key)
	} else {
		wakeup.Signal(queue.waiters[0].wake)
	}
}

// report tells the waiters for key why the store has not granted it.
func (s *waitQueues) report(key string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	queue := s.byKey[key]
	if queue == nil {
		return
	}
	queue.lastErr = err
	for _, w := range queue.waiters {
		if w.wantsUpdates {
			wakeup.Signal(w.wake)
		}
	}
}

// status reports whether w is first, and why it does not have the key. The reason is the first waiter's latest
// error, adapted to w.
func (s *waitQueues) status(key string, queue *waitQueue, w *waiter) (first bool, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	why = queue.lastErr
	if why == nil {
		why = fmt.Errorf("acquire %q: %w: no response yet", key, lease.ErrUnavailable)
	} else if errors.Is(why, lease.ErrOutcomeUnknown) {
		// The first waiter's request may have been granted. w has sent none, so it definitely has no grant.
		why = fmt.Errorf("acquire %q: %w; an earlier waiter got: %v", key, lease.ErrUnavailable, why)
	} else if held, ok := errors.AsType[*lease.HeldError](why); ok {
		// Add the local waiters to the first waiter's position at the store, which counts from 1, and is 0 if
		// the store has reported none.
		own := *held
		own.QueuePosition = max(1, held.QueuePosition) + w.ahead
		why = &own
	}
	return w.ahead == 0, why
}
