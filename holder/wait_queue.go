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

// waiter is one call's place in a queue.
type waiter struct {
	key   string
	queue *waitQueue
	ahead int // how many waiters precede it; no longer updated once it is removed
	// Every waiter is woken when it becomes the first. With wantsUpdates, it is also woken for each error from the
	// store, so that it can tell its caller why it is still waiting.
	wantsUpdates bool
	wake         chan struct{}
}

// awaitTurn waits until q is the first waiter for its key. After a success, call leave() when q has finished with
// the store, to let the next waiter proceed.
func (q *acquisition) awaitTurn(ctx context.Context) (leave func(), err error) {
	if !hasTimeToWait(ctx) { // skip the queue, and make a single attempt
		return func() {}, nil
	}

	queues := &q.holder.waiting
	w := &waiter{key: q.req.Key, wantsUpdates: q.notify != nil, wake: make(chan struct{}, 1)}
	queues.join(w)
	leave = queues.removeBeforeDeadline(ctx, w)
	if err := q.awaitFirst(ctx, w); err != nil {
		leave()
		return nil, err
	}
	return leave, nil
}

// awaitFirst waits until w is first with enough time left for a grant. If that never happens, it fails when ctx ends.
func (q *acquisition) awaitFirst(ctx context.Context, w *waiter) error {
	first, why := q.holder.waiting.status(w)
	if first {
		return nil
	}
	for ctx.Err() == nil {
		if w.wantsUpdates {
			q.notify(why)
		}
		select {
		case <-w.wake:
		case <-ctx.Done():
		}
		first, why = q.holder.waiting.status(w)
		if first && hasTimeToWait(ctx) {
			return nil
		}
	}
	return retry.GiveUp(ctx, why, nil)
}

func hasTimeToWait(ctx context.Context) bool {
	return ctx.Err() == nil && retry.TimeLeft(ctx) > minWait
}

// removeBeforeDeadline removes w as soon as too little of ctx remains for a grant, or when removeNow is called.
//
// Suppose that callers arrive every 10 ms, each with a timeout of 1 s. If each stayed until its deadline, the next
// would become the first with only 10 ms left, and none would ever get the key.
func (s *waitQueues) removeBeforeDeadline(ctx context.Context, w *waiter) (removeNow func()) {
	remove := sync.OnceFunc(func() { s.remove(w) })
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		return remove
	}
	cutoff := time.AfterFunc(time.Until(deadline)-minWait, remove)
	return func() {
		cutoff.Stop()
		remove()
	}
}

func (s *waitQueues) join(w *waiter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byKey == nil {
		s.byKey = map[string]*waitQueue{}
	}
	w.queue = s.byKey[w.key]
	if w.queue == nil {
		w.queue = &waitQueue{}
		s.byKey[w.key] = w.queue
	}
	w.ahead = len(w.queue.waiters)
	w.queue.waiters = append(w.queue.waiters, w)
}

// remove takes w out of the queue, and wakes the waiter that is then the first.
func (s *waitQueues) remove(w *waiter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	queue := w.queue
	queue.waiters = slices.Delete(queue.waiters, w.ahead, w.ahead+1)
	for _, behind := range queue.waiters[w.ahead:] {
		behind.ahead--
	}
	if len(queue.waiters) == 0 {
		delete(s.byKey, w.key)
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
func (s *waitQueues) status(w *waiter) (first bool, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	why = w.queue.lastErr
	if why == nil {
		why = fmt.Errorf("acquire %q: %w: no response yet", w.key, lease.ErrUnavailable)
	} else if errors.Is(why, lease.ErrOutcomeUnknown) {
		// The first waiter's request may have been granted. w has sent none, so it definitely has no grant.
		why = fmt.Errorf("acquire %q: %w; an earlier waiter got: %v", w.key, lease.ErrUnavailable, why)
	} else if held, ok := errors.AsType[*lease.HeldError](why); ok {
		// Add the local waiters to the first waiter's position at the store, which counts from 1, and is 0 if
		// the store has reported none.
		own := *held
		own.QueuePosition = max(1, held.QueuePosition) + w.ahead
		why = &own
	}
	return w.ahead == 0, why
}
