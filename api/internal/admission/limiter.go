package admission

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"github.com/leasenode/leasenode/lease"
)

// limiter gives each flow (one client) its own semaphore with the same number of slots. A request takes as many slots
// as its weight, and waits in its flow's FIFO queue if they are not free. It is safe for concurrent use.
type limiter struct {
	slots      int
	maxWaiting int
	retryAfter time.Duration    // for requests beyond maxWaiting
	throttled  prometheus.Gauge // counts the queued requests of all flows

	mu    sync.Mutex
	flows map[string]*flowSlots // those with requests
}

// flowSlots is the state of one flow. The limiter's mutex guards the counters.
type flowSlots struct {
	slots    *semaphore.Weighted
	requests int // those that hold slots or are queued
	waiting  int // those that are queued
}

func newLimiter(slots, maxWaiting int, retryAfter time.Duration, throttled prometheus.Gauge) *limiter {
	return &limiter{
		slots:      slots,
		maxWaiting: maxWaiting,
		retryAfter: retryAfter,
		throttled:  throttled,
		flows:      map[string]*flowSlots{},
	}
}

// acquire waits until the named flow has as many free slots as the request's weight, and takes them. A weight above the
// flow's total takes all. The caller must call done() exactly once. It returns a [*lease.ExhaustedError] if the queue
// is full, and [lease.ErrUnavailable] with the cause if ctx is done.
func (l *limiter) acquire(ctx context.Context, name string, weight int) (done func(), err error) {
	n := int64(min(weight, l.slots))
	f, queued, err := l.join(name, n)
	if err != nil {
		return nil, err
	}
	if queued {
		l.throttled.Inc()
		err := f.slots.Acquire(ctx, n)
		l.throttled.Dec()
		l.mu.Lock()
		f.waiting--
		l.mu.Unlock()
		if err != nil {
			l.leave(name, f)
			return nil, fmt.Errorf("too many concurrent calls from this client: %w (%w)",
				lease.ErrUnavailable, context.Cause(ctx))
		}
	}

	return func() {
		f.slots.Release(n)
		l.leave(name, f)
	}, nil
}

// join counts a request, and takes its n slots unless it has to be queued.
func (l *limiter) join(name string, n int64) (f *flowSlots, queued bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	f = l.flows[name]
	if f == nil {
		f = &flowSlots{slots: semaphore.NewWeighted(int64(l.slots))}
		l.flows[name] = f
	}

	queued = !f.slots.TryAcquire(n)
	if queued {
		if f.waiting >= l.maxWaiting {
			return nil, false, &lease.ExhaustedError{
				Resource:   "queued calls of one client on this node",
				Limit:      uint64(l.maxWaiting),
				RetryAfter: l.retryAfter,
			}
		}
		f.waiting++
	}
	f.requests++
	return f, queued, nil
}

// leave undoes join(), and forgets a flow that has no more requests.
func (l *limiter) leave(name string, f *flowSlots) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f.requests--
	if f.requests == 0 {
		delete(l.flows, name)
	}
}

// requests returns how many requests of the named flow hold slots or are queued.
func (l *limiter) requests(name string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f := l.flows[name]; f != nil {
		return f.requests
	}
	return 0
}

// hasOtherFlow reports whether any flow but the named one has requests.
func (l *limiter) hasOtherFlow(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	others := len(l.flows)
	if l.flows[name] != nil {
		others--
	}
	return others > 0
}
