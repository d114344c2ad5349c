package sendbudget

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// A large response passes through three stages:
//
//  1. Reserved: its largest possible size is set aside while the handler builds it.
//  2. Unread: it is built, and its actual size counts until the client makes room for it by reading.
//  3. Written: gRPC has written it to the connection, and it no longer counts.
//
// A reservation needs room in two semaphores, each the size of the budget:
//
//	ResponseConn.capacity    the reserved and unread responses of one connection
//	ResponseBudget.building  the reserved responses of all connections
//
// So a call never waits for the unread responses of another connection.

// stuckAfter is how long a client may read nothing before its large requests are rejected instead
// of queued.
const stuckAfter = 2 * time.Second

// Reserve sets bytes aside for a large response, before the request is executed.
//
// Reserve waits as long as the client is reading. The client with the least reserved goes first. The
// caller must call release once the response counts as unread, or if there is none.
//
// It returns a [*lease.ExhaustedError] if the client has read nothing for 2 s, and
// [lease.ErrUnavailable] if ctx is done.
func (c *ResponseConn) Reserve(ctx context.Context, bytes int) (release func(), err error) {
	b := c.budget
	flowName := flow.Of(ctx) // the caller's identity or address

	forConn := b.join(&c.capacity, flowName, bytes)
	if err := c.awaitWhileReading(ctx, forConn); err != nil {
		b.leave(&c.capacity, forConn)
		return nil, err
	}

	forNode := b.join(&b.building, flowName, bytes)
	if err := b.await(ctx, forNode); err != nil {
		b.leave(&b.building, forNode)
		b.leave(&c.capacity, forConn)
		return nil, err
	}
	return func() { c.release(flowName, bytes) }, nil
}

// release returns the bytes of a successful Reserve to both semaphores.
func (c *ResponseConn) release(flowName string, bytes int) {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	c.budget.building.release(flowName, bytes)
	c.capacity.release(flowName, bytes)
}

// join enters the queue of s with a request for bytes. It does not wait.
func (b *ResponseBudget) join(s *semaphore, flowName string, bytes int) *semaphoreWaiter {
	b.mu.Lock()
	defer b.mu.Unlock()
	return s.join(flowName, bytes)
}

// leave cancels the request w when Reserve fails. If w was already granted, its bytes are returned to s.
func (b *ResponseBudget) leave(s *semaphore, w *semaphoreWaiter) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s.leave(w)
}

// await waits until w is granted or ctx is done.
func (b *ResponseBudget) await(ctx context.Context, w *semaphoreWaiter) error {
	if w.isGranted() {
		return nil
	}
	b.throttled.Inc()
	defer b.throttled.Dec()
	select {
	case <-w.done:
		return nil
	case <-ctx.Done():
		return bufferFullError(ctx)
	}
}

// awaitWhileReading is like [ResponseBudget.await], but also gives up when the client counts as stuck.
func (c *ResponseConn) awaitWhileReading(ctx context.Context, w *semaphoreWaiter) error {
	if w.isGranted() {
		return nil
	}
	c.budget.throttled.Inc()
	defer c.budget.throttled.Dec()
	timer := time.NewTimer(0) // fires immediately, because the client may be stuck already
	defer timer.Stop()

	for {
		select {
		case <-w.done:
			return nil
		case <-ctx.Done():
			return bufferFullError(ctx)
		case <-timer.C:
		}

		left := c.timeUntilStuck(time.Now())
		if left <= 0 {
			return &lease.ExhaustedError{
				Resource: "bytes of responses that the client has not read",
				Limit:    uint64(c.budget.bytes),
			}
		}
		timer.Reset(left)
	}
}

func bufferFullError(ctx context.Context) error {
	return fmt.Errorf("response buffer full: %w (%w)", lease.ErrUnavailable, context.Cause(ctx))
}

// timeUntilStuck returns the time until the client counts as stuck if it reads nothing.
func (c *ResponseConn) timeUntilStuck(now time.Time) time.Duration {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	if c.unread == 0 {
		return stuckAfter
	}
	return c.readAt.Add(stuckAfter).Sub(now)
}
