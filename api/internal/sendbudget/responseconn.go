package sendbudget

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// stuckAfter is how long a client may read nothing before its large requests are rejected instead
// of queued.
const stuckAfter = 2 * time.Second

// ResponseConn is a client connection that tracks its unread responses.
type ResponseConn struct {
	net.Conn
	budget  *ResponseBudget
	evicted atomic.Bool

	// budget.mu guards the fields below.
	unread int // bytes
	// capacity counts unread and reserved responses.
	capacity capacity
	// readAt is when the client last read a response, or when unread became positive.
	readAt time.Time
	closed bool
}

// Evicted reports whether the budget closed the connection.
func (c *ResponseConn) Evicted() bool { return c.evicted.Load() }

// Close closes the connection and stops counting its responses.
func (c *ResponseConn) Close() error {
	err := c.Conn.Close()
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	c.forgetLocked()
	return err
}

// forgetLocked stops counting the responses of c.
func (c *ResponseConn) forgetLocked() {
	c.closed = true
	c.budget.unread -= c.unread
	c.capacity.add(-c.unread)
	c.unread = 0
	delete(c.budget.unreadConns, c)
}

// Reserve reserves capacity for a large response before the request is executed. Two limits apply,
// each the size of the budget: one for all responses that the node is building, and one for the
// unread and reserved responses of c. Other clients' unread responses do not count.
//
// Reserve waits as long as the client is reading. The flow with the least reserved goes first. The
// caller must call release once the response counts as unread, or if there is none.
//
// It returns a [*lease.ExhaustedError] if the client has read nothing for 2 s, and
// [lease.ErrUnavailable] if ctx is done.
func (c *ResponseConn) Reserve(ctx context.Context, bytes int) (release func(), err error) {
	b := c.budget
	if err := b.await(ctx, &c.capacity, bytes, c.stuckIn); err != nil {
		return nil, err
	}
	// The second wait does not depend on whether this client reads, so only ctx ends it.
	neverStuck := func(time.Time) time.Duration { return stuckAfter }
	if err := b.await(ctx, &b.building, bytes, neverStuck); err != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		c.capacity.release(flow.Of(ctx), bytes)
		return nil, err
	}
	return func() { c.release(flow.Of(ctx), bytes) }, nil
}

func (c *ResponseConn) release(name string, bytes int) {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	c.budget.building.release(name, bytes)
	c.capacity.release(name, bytes)
}

// await acquires bytes from r, with the errors of [ResponseConn.Reserve]. stuckIn returns how much
// longer to wait.
func (b *ResponseBudget) await(
	ctx context.Context,
	r *capacity,
	bytes int,
	stuckIn func(now time.Time) time.Duration,
) error {
	b.mu.Lock()
	w := r.join(flow.Of(ctx), bytes)
	b.mu.Unlock()
	err := b.awaitDone(ctx, w, stuckIn)
	if err != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		r.leave(w)
	}
	return err
}

// awaitDone waits until w is granted, ctx is done, or the client counts as stuck.
func (b *ResponseBudget) awaitDone(
	ctx context.Context,
	w *capacityWaiter,
	stuckIn func(now time.Time) time.Duration,
) error {
	select {
	case <-w.done:
		return nil
	default:
	}

	b.throttled.Inc()
	defer b.throttled.Dec()
	timer := time.NewTimer(0)
	defer timer.Stop()

	for {
		select {
		case <-w.done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("response buffer full: %w (%w)", lease.ErrUnavailable, context.Cause(ctx))
		case <-timer.C:
		}

		left := stuckIn(time.Now())
		if left <= 0 {
			return &lease.ExhaustedError{
				Resource: "bytes of responses that the client has not read",
				Limit:    uint64(b.bytes),
			}
		}
		timer.Reset(left)
	}
}

// stuckIn returns the time until the client counts as stuck if it reads nothing.
func (c *ResponseConn) stuckIn(now time.Time) time.Duration {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	if c.unread == 0 {
		return stuckAfter
	}
	return c.readAt.Add(stuckAfter).Sub(now)
}

// Add adjusts the unread count by bytes, which may be negative.
func (c *ResponseConn) Add(bytes int) {
	c.budget.mu.Lock()
	c.addLocked(bytes)
	exceeded := c.budget.unread > c.budget.bytes
	c.budget.mu.Unlock()
	if exceeded && bytes > 0 {
		c.budget.evict()
	}
}

func (c *ResponseConn) addLocked(bytes int) {
	b := c.budget
	if c.closed {
		return
	}
	if c.unread == 0 {
		c.readAt = time.Now()
		b.unreadConns[c] = struct{}{}
	}

	b.unread += bytes
	c.unread += bytes
	if c.unread == 0 {
		delete(b.unreadConns, c)
	}
	c.capacity.add(bytes)
}

// Message encodes a response for gRPC. It counts as unread until gRPC has written it to the
// connection.
func (c *ResponseConn) Message(response proto.Message) (*Message, error) {
	data, err := Encode(response)
	if err != nil {
		return nil, err
	}
	w := &writing{conn: c, bytes: cap(data) + OverheadBytes}
	c.Add(w.bytes)
	m := &Message{data: data, pool: w}
	// If the client cancels the call at this moment, gRPC may drop the message without returning
	// its memory.
	runtime.AddCleanup(m, (*writing).done, w)
	return m, nil
}

// writing tracks a response in gRPC, by acting as the pool to which its buffer is returned.
type writing struct {
	conn  *ResponseConn
	bytes int
	ended atomic.Bool
}

var _ mem.BufferPool = (*writing)(nil)

// Get implements [mem.BufferPool]. gRPC does not use it.
func (w *writing) Get(length int) *[]byte {
	b := make([]byte, length)
	return &b
}

// Put implements [mem.BufferPool]. gRPC calls it when it is done with the response.
func (w *writing) Put(*[]byte) { w.done() }

// done stops counting the response. It is idempotent.
func (w *writing) done() {
	alreadyEnded := w.ended.Swap(true)
	if alreadyEnded {
		return
	}
	b := w.conn.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	w.conn.readAt = time.Now()
	w.conn.addLocked(-w.bytes)
}
