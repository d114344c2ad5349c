// Package limiter limits in-flight work per client. Work beyond the limit waits in a per-client
// queue, so a client that floods a node is throttled without delaying other clients.
package limiter

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Limiter is a weighted semaphore per client. It is safe for concurrent use.
type Limiter struct {
	limits Limits

	mu      sync.Mutex
	clients map[string]*client // those that have work in progress
}

// Limits apply to each client separately.
type Limits struct {
	// Work limits the total weight in flight. A single request is admitted regardless of its
	// weight.
	Work int
	// Waiting limits the length of the queue. Further requests are rejected.
	Waiting int
	// RetryAfter is the retry delay for work beyond that.
	RetryAfter time.Duration
}

type client struct {
	inProgress int
	waiting    []*request // oldest first
}

type request struct {
	weight   int
	admitted chan struct{} // closed on admission
}

// New returns an idle limiter.
func New(l Limits) *Limiter { return &Limiter{limits: l, clients: map[string]*client{}} }

// Acquire waits until the named client may start work of the given weight, which must be at least
// 1. The caller must call done exactly once. It returns a [*lease.ExhaustedError] if the queue is
// full, and [lease.ErrUnavailable] with the cause if ctx is done.
func (l *Limiter) Acquire(ctx context.Context, name string, weight int) (done func(), err error) {
	l.mu.Lock()
	done = func() { l.done(name, weight) }
	c := l.clients[name]
	if c == nil {
		c = &client{}
		l.clients[name] = c
	}
	if len(c.waiting) == 0 && l.fitsLocked(c, weight) {
		c.inProgress += weight
		l.mu.Unlock()
		return done, nil
	}
	if len(c.waiting) >= l.limits.Waiting {
		l.mu.Unlock()
		return nil, &lease.ExhaustedError{Resource: "queued calls of one client on this node", Limit: uint64(l.limits.Waiting), RetryAfter: l.limits.RetryAfter}
	}
	w := &request{weight, make(chan struct{})}
	c.waiting = append(c.waiting, w)
	l.mu.Unlock()
	select {
	case <-w.admitted:
		return done, nil
	case <-ctx.Done():
		l.withdraw(name, w)
		return nil, fmt.Errorf("too many concurrent calls from this client: %w (%w)", lease.ErrUnavailable, context.Cause(ctx))
	}
}

// Waiting returns the queue length of the named client.
func (l *Limiter) Waiting(name string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.clients[name]; c != nil {
		return len(c.waiting)
	}
	return 0
}

// AllWaiting returns the total length of all queues.
func (l *Limiter) AllWaiting() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := 0
	for _, c := range l.clients {
		all += len(c.waiting)
	}
	return all
}

// fitsLocked reports whether c has capacity for weight.
func (l *Limiter) fitsLocked(c *client, weight int) bool {
	return c.inProgress == 0 || c.inProgress+weight <= l.limits.Work
}

func (l *Limiter) done(name string, weight int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clients[name].inProgress -= weight
	l.nextLocked(name)
}

// withdraw cancels w, which may have been admitted meanwhile.
func (l *Limiter) withdraw(name string, w *request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.clients[name]
	select {
	case <-w.admitted:
		c.inProgress -= w.weight
	default:
		for i, other := range c.waiting {
			if other == w {
				c.waiting = append(c.waiting[:i], c.waiting[i+1:]...)
				break
			}
		}
	}
	l.nextLocked(name)
}

// nextLocked admits the queued requests that fit, and deletes an idle client.
func (l *Limiter) nextLocked(name string) {
	c := l.clients[name]
	for len(c.waiting) > 0 && l.fitsLocked(c, c.waiting[0].weight) {
		c.inProgress += c.waiting[0].weight
		close(c.waiting[0].admitted)
		c.waiting[0] = nil
		c.waiting = c.waiting[1:]
	}
	if c.inProgress == 0 && len(c.waiting) == 0 {
		delete(l.clients, name)
	}
}
