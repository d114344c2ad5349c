package watch

import (
	"context"
	"sync"
)

// coalescer answers callers that come at about the same time with one question. Each gets the
// answer to a question that was asked after it came. So ten thousand watches that begin at
// once ask the leader a few times.
type coalescer struct {
	mu   sync.Mutex
	next *sharedCall // for the callers that come now; nil if there are none
	// busy has a token while a question is being asked; nil before the first. It is not a
	// mutex, so that a context can end the waiting, and for synctest.
	busy chan struct{}
}

// sharedCall is one question with its answer.
type sharedCall struct {
	done  chan struct{} // closed after index and err are set
	index uint64
	err   error
}

// do returns what ask returns, or the error of ctx if that ends before. One of the callers
// runs ask for all of them, and ignores the end of its own context meanwhile, so ask has to
// set its own deadline.
func (c *coalescer) do(ctx context.Context, ask func(context.Context) (uint64, error)) (uint64, error) {
	next, busy := c.join()
	for {
		select {
		case <-next.done:
			return next.index, next.err
		case <-ctx.Done():
			return 0, ctx.Err()
		case busy <- struct{}{}:
			c.run(context.WithoutCancel(ctx), next, ask)
			<-busy
		}
	}
}

// join returns the call that answers a caller that comes now.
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

// run asks the question of call, unless another caller has done so. The caller has the token
// of busy.
func (c *coalescer) run(ctx context.Context, call *sharedCall, ask func(context.Context) (uint64, error)) {
	c.mu.Lock()
	if c.next != call {
		c.mu.Unlock()
		return
	}
	c.next = nil // later callers need a new question
	c.mu.Unlock()
	defer close(call.done)
	call.index, call.err = ask(ctx)
}
