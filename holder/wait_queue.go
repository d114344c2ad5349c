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
	// notify, if not nil, tells the caller why it does not have the key yet.
	notify func(error)
	// wake is signaled when the waiter becomes the first and, if it has notify, for each error from the store.
	wake chan struct{}
}

// awaitTurn waits until the caller is the first waiter for key. Meanwhile it tells notify, which may be nil, why the
// key is not granted. After a success, call leave() when finished with the store, to let the next waiter proceed.
func (s *waitQueues) awaitTurn(ctx context.Context, key string, notify func(error)) (leave func(), err error) {
	if !hasTimeToWait(ctx) { // skip the queue, and make a single attempt
		return func() {}, nil
	}

	w := &waiter{key: key, notify: notify, wake: make(chan struct{}, 1)}
	s.join(w)
	leave = s.removeBeforeDeadline(ctx, w)
	if err := s.awaitFirst(ctx, w); err != nil {
		leave()
		return nil, err
	}
	return leave, nil
}

// awaitFirst waits until w is first with enough time left for a grant. Otherwise it fails when ctx ends, with the
// latest reason why the key was not granted.
func (s *waitQueues) awaitFirst(ctx context.Context, w *waiter) error {
	first, why := s.status(w)
	if first { // awaitTurn has just checked the time
		return nil
	}
	for ctx.Err() == nil {
		if w.notify != nil {
			w.notify(why)
		}
		select {
		case <-w.wake:
		case <-ctx.Done():
		}
		first, why = s.status(w)
		// Once time is short, removeBeforeDeadline takes w out of the queue, and this loop only waits for ctx to end.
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
// Suppose that callers arrive every 10 ms, each with a timeout of 1 s. If each stayed in the queue until its deadline,
// its successor would become the first with only 10 ms left. That is too short for a request, so no caller would
// ever get the key.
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
		if w.notify != nil {
			wakeup.Signal(w.wake)
		}
	}
}

// status reports whether w is first, and why it does not have the key.
func (s *waitQueues) status(w *waiter) (first bool, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return w.ahead == 0, w.ownErrorLocked(w.queue.lastErr)
}

// ownErrorLocked turns err, which the first waiter got from the store, into the error for w.
func (w *waiter) ownErrorLocked(err error) error {
	held, isHeld := errors.AsType[*lease.HeldError](err)
	switch {
	case err == nil:
		return fmt.Errorf("acquire %q: %w: no response yet", w.key, lease.ErrUnavailable)
	case errors.Is(err, lease.ErrOutcomeUnknown): // w has sent no request, so it definitely has no grant
		return fmt.Errorf("acquire %q: %w; an earlier waiter got: %v", w.key, lease.ErrUnavailable, err)
	case isHeld:
		// The store knows only the first waiter. If that is third in the store's queue, the next one here is fourth.
		positionOfFirst := max(1, held.QueuePosition) // the store may have reported none
		own := *held
		own.QueuePosition = positionOfFirst + w.ahead
		return &own
	default:
		return err
	}
}
