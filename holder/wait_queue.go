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

// minWait is the least time before a deadline in which a wait at the store can get a response.
const minWait = 2 * retry.MinAttempt

// waitQueues orders a holder's waiters for each key. Only the first waits at the store, where the
// time that it has spent here determines its position. The zero value is ready to use.
type waitQueues struct {
	mu    sync.Mutex
	byKey map[string]*waitQueue
}

type waitQueue struct {
	waiters []*waiter // never empty
	latest  error     // why the store has not granted the key, or nil if that is not known yet
}

type waiter struct {
	observes bool // it is woken by every report, not only by its turn
	wake     chan struct{}
	ahead    int // how many waiters precede it
}

// awaitTurn waits until q is the first local waiter for its key. Call leave even after an error.
func (q *acquisition) awaitTurn(ctx context.Context) (leave func(), err error) {
	queues := &q.holder.waiting
	key := q.req.Key
	deadline, limited := ctx.Deadline()
	outOfTime := func() bool { return ctx.Err() != nil || (limited && time.Until(deadline) <= minWait) }
	if outOfTime() { // q skips the queue, and makes a single attempt
		return func() {}, nil
	}

	w := &waiter{observes: q.notify != nil, wake: make(chan struct{}, 1)}
	queue := queues.join(key, w)
	remove := sync.OnceFunc(func() { queues.remove(key, w) })
	leave = remove
	if limited {
		// Leave the queue as soon as too little time remains for a grant. Otherwise, with a steady stream of
		// timeouts, each waiter would become the first only just before its deadline.
		early := time.AfterFunc(time.Until(deadline)-minWait, remove)
		leave = func() {
			early.Stop()
			remove()
		}
	}

	hasWaited := false
	for {
		first, why := queues.status(key, queue, w)
		switch {
		case first && (!hasWaited || !outOfTime()):
			return leave, nil
		case ctx.Err() != nil:
			return leave, retry.GiveUp(ctx, why, nil)
		case w.observes:
			q.notify(why)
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
	queue.latest = err
	for _, w := range queue.waiters {
		if w.observes {
			wakeup.Signal(w.wake)
		}
	}
}

// status reports whether w is first, and why it does not have the key. w has sent no request, so
// its outcome is never unknown.
func (s *waitQueues) status(key string, queue *waitQueue, w *waiter) (first bool, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	why = queue.latest
	if why == nil {
		why = fmt.Errorf("acquire %q: %w: no response yet", key, lease.ErrUnavailable)
	} else if errors.Is(why, lease.ErrOutcomeUnknown) {
		why = fmt.Errorf("acquire %q: %w; an earlier waiter got: %v", key, lease.ErrUnavailable, why)
	} else if held, ok := errors.AsType[*lease.HeldError](why); ok {
		own := *held
		own.QueuePosition = max(1, held.QueuePosition) + w.ahead
		why = &own
	}
	return w.ahead == 0, why
}
