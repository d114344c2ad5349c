package watch

import (
	"context"
	"sync"
)

// coalescer lets concurrent callers share one query for the leader's log index, so that ten thousand watches
// that start together query the leader only a few times.
//
// Unlike with singleflight, a caller never joins a query that is already running, because its result could
// predate a change that the caller has seen. If B and C arrive during the query of A, they wait for it to end,
// and then share a second query.
type coalescer struct {
	mu   sync.Mutex
	next *sharedCall // the call that new callers join; nil if none is waiting
	// busy is a lock that is held while a query runs: sending locks it, and receiving unlocks it. Unlike with a
	// mutex, a wait for it can be canceled, and works with testing/synctest. join creates it.
	busy chan struct{}
}

// sharedCall is one query and its result.
type sharedCall struct {
	done  chan struct{} // closed after index and err are set
	index uint64
	err   error
}

// do returns the result of fetch, or the error of ctx. One caller runs fetch for all and ignores
// its own cancellation meanwhile, so fetch must set its own deadline.
func (c *coalescer) do(ctx context.Context, fetch func(context.Context) (uint64, error)) (uint64, error) {
	next, busy := c.join()
	for {
		select {
		case <-next.done:
			return next.index, next.err
		case <-ctx.Done():
			return 0, ctx.Err()
		case busy <- struct{}{}:
			c.run(context.WithoutCancel(ctx), next, fetch)
			<-busy // next.done is closed now, so the loop is about to return
		}
	}
}

// join returns the next call that has not started.
func (c *coalescer) join() (next *sharedCall, busy chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.next == nil {
		c.next = &sharedCall{done: make(chan struct{})}
	}
	if c.busy == nil {
		c.busy = make(chan struct{}, 1)
	}
	return c.next, c.busy
}

// run executes call unless another caller has. The caller must hold the busy token.
func (c *coalescer) run(ctx context.Context, call *sharedCall, fetch func(context.Context) (uint64, error)) {
	c.mu.Lock()
	if c.next != call {
		c.mu.Unlock()
		return
	}
	c.next = nil // later callers need a new query
	c.mu.Unlock()
	defer close(call.done)
	call.index, call.err = fetch(ctx)
}
