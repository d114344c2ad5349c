// Package limiter shares the work of a node among its clients. Each client can have a certain amount
// of it in progress, and what goes beyond waits for its turn, without delaying other clients. So a
// client that floods a node is slowed down to what the node can do for it, and next to it others
// are served as ever.
package limiter

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Limiter are the turns of all clients for one kind of work. It is safe for concurrent use.
type Limiter struct {
	limits Limits

	mu      sync.Mutex
	clients map[string]*client // those that have work in progress
}

// Limits are for each client.
type Limits struct {
	// Work is the largest sum of the weights of what is in progress. Something is always in
	// progress, whatever its weight.
	Work int
	// Waiting is how much may wait for its turn. More is refused.
	Waiting int
	// RetryAfter is the retry delay for work beyond that.
	RetryAfter time.Duration
}

type client struct {
	inProgress int
	waiting    []*turnRequest // in the order of their arrival
}

type turnRequest struct {
	weight int
	turn   chan struct{} // closed when it has come
}

// New returns turns without any work in progress.
func New(l Limits) *Limiter { return &Limiter{limits: l, clients: map[string]*client{}} }

// Take waits for the turn of work of that weight, at least 1, for the client of that name. The
// caller has to call done, once, when the work is done. Errors: a [*lease.ExhaustedError] if too much
// waits already, or the cause of ctx's end.
func (t *Limiter) Take(ctx context.Context, name string, weight int) (done func(), err error) {
	t.mu.Lock()
	done = func() { t.done(name, weight) }
	c := t.clients[name]
	if c == nil {
		c = &client{}
		t.clients[name] = c
	}
	if len(c.waiting) == 0 && t.fitsLocked(c, weight) {
		c.inProgress += weight
		t.mu.Unlock()
		return done, nil
	}
	if len(c.waiting) >= t.limits.Waiting {
		t.mu.Unlock()
		return nil, &lease.ExhaustedError{Resource: "calls of one client that wait for their turn at this node", Limit: uint64(t.limits.Waiting), RetryAfter: t.limits.RetryAfter}
	}
	w := &turnRequest{weight, make(chan struct{})}
	c.waiting = append(c.waiting, w)
	t.mu.Unlock()
	select {
	case <-w.turn:
		return done, nil
	case <-ctx.Done():
		t.withdraw(name, w)
		return nil, fmt.Errorf("this client has too much in progress at this node: %w (%w)", lease.ErrUnavailable, context.Cause(ctx))
	}
}

// Waiting returns how much work of the client of that name waits for its turn.
func (t *Limiter) Waiting(name string) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.clients[name]; c != nil {
		return len(c.waiting)
	}
	return 0
}

// AllWaiting returns how much work of all clients waits for its turn.
func (t *Limiter) AllWaiting() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := 0
	for _, c := range t.clients {
		all += len(c.waiting)
	}
	return all
}

// fitsLocked reports whether c may have work of that weight in progress, too.
func (t *Limiter) fitsLocked(c *client, weight int) bool {
	return c.inProgress == 0 || c.inProgress+weight <= t.limits.Work
}

func (t *Limiter) done(name string, weight int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.clients[name].inProgress -= weight
	t.nextLocked(name)
}

// withdraw gives up the turn of w, which may have come meanwhile.
func (t *Limiter) withdraw(name string, w *turnRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.clients[name]
	select {
	case <-w.turn:
		c.inProgress -= w.weight
	default:
		for i, other := range c.waiting {
			if other == w {
				c.waiting = append(c.waiting[:i], c.waiting[i+1:]...)
				break
			}
		}
	}
	t.nextLocked(name)
}

// nextLocked begins what waits and fits, and forgets a client without work.
func (t *Limiter) nextLocked(name string) {
	c := t.clients[name]
	for len(c.waiting) > 0 && t.fitsLocked(c, c.waiting[0].weight) {
		c.inProgress += c.waiting[0].weight
		close(c.waiting[0].turn)
		c.waiting[0] = nil
		c.waiting = c.waiting[1:]
	}
	if c.inProgress == 0 && len(c.waiting) == 0 {
		delete(t.clients, name)
	}
}
