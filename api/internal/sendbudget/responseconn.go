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

// ResponseConn is a client connection whose responses count against a [ResponseBudget]. A response passes
// through up to three steps:
//
//   - If it can be large, its call first waits in Reserve until there is memory to build it.
//   - Message encodes it. From then on, it counts as unread.
//   - gRPC writes it to the connection, which is possible only as fast as the client reads. It then stops
//     counting: see [unreadResponse].
type ResponseConn struct {
	net.Conn
	budget  *ResponseBudget
	evicted atomic.Bool

	// budget.mu guards the fields below.
	unread int // bytes
	// capacity is the semaphore on which Reserve waits. Both unread and reserved responses occupy it.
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
// Reserve waits as long as the client is reading. The client with the least reserved goes first. The
// caller must call release once the response counts as unread, or if there is none.
//
// It returns a [*lease.ExhaustedError] if the client has read nothing for 2 s, and
// [lease.ErrUnavailable] if ctx is done.
func (c *ResponseConn) Reserve(ctx context.Context, bytes int) (release func(), err error) {
	b := c.budget
	if err := b.await(ctx, &c.capacity, bytes, c.timeUntilStuck); err != nil {
		return nil, err
	}
	// Next, wait for the node's limit on the responses that are being built. That does not depend on whether
	// this client reads, so neverStuck always reports that there is time left, and only ctx ends the wait.
	neverStuck := func(time.Time) time.Duration { return stuckAfter }
	if err := b.await(ctx, &b.building, bytes, neverStuck); err != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		c.capacity.release(flow.Of(ctx), bytes)
		return nil, err
	}
	return func() { c.release(flow.Of(ctx), bytes) }, nil
}

func (c *ResponseConn) release(flowName string, bytes int) {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	c.budget.building.release(flowName, bytes)
	c.capacity.release(flowName, bytes)
}

// await acquires bytes from semaphore, with the errors of [ResponseConn.Reserve]. It gives up once
// timeUntilStuck returns 0 or less.
func (b *ResponseBudget) await(
	ctx context.Context,
	semaphore *capacity,
	bytes int,
	timeUntilStuck func(now time.Time) time.Duration,
) error {
	b.mu.Lock()
	w := semaphore.join(flow.Of(ctx), bytes)
	b.mu.Unlock()
	err := b.awaitGranted(ctx, w, timeUntilStuck)
	if err != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		semaphore.leave(w)
	}
	return err
}

// awaitGranted waits until w is granted, ctx is done, or the client counts as stuck.
func (b *ResponseBudget) awaitGranted(
	ctx context.Context,
	w *capacityWaiter,
	timeUntilStuck func(now time.Time) time.Duration,
) error {
	select {
	case <-w.done:
		return nil
	default:
	}

	b.throttled.Inc()
	defer b.throttled.Dec()
	timer := time.NewTimer(0) // fires immediately, because the client may be stuck already
	defer timer.Stop()

	for {
		select {
		case <-w.done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("response buffer full: %w (%w)", lease.ErrUnavailable, context.Cause(ctx))
		case <-timer.C:
		}

		left := timeUntilStuck(time.Now())
		if left <= 0 {
			return &lease.ExhaustedError{
				Resource: "bytes of responses that the client has not read",
				Limit:    uint64(b.bytes),
			}
		}
		timer.Reset(left)
	}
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

// Add adjusts the unread count by bytes, which may be negative. If an increase exceeds the budget, it closes
// slow connections, possibly c itself.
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
	w := &unreadResponse{conn: c, bytes: cap(data) + OverheadBytes}
	c.Add(w.bytes)
	m := &Message{data: data, pool: w}
	// If the client cancels the call at this moment, gRPC may drop the message without calling Put. The
	// response then stops counting when the garbage collector frees m.
	runtime.AddCleanup(m, (*unreadResponse).stopCounting, w)
	return m, nil
}

// unreadResponse tracks a response that gRPC has not written yet. gRPC does not report the write, but it then
// returns the response's buffer to its pool. So an unreadResponse poses as that pool.
type unreadResponse struct {
	conn  *ResponseConn
	bytes int
	ended atomic.Bool
}

var _ mem.BufferPool = (*unreadResponse)(nil)

// Get implements [mem.BufferPool]. gRPC does not use it.
func (w *unreadResponse) Get(length int) *[]byte {
	b := make([]byte, length)
	return &b
}

// Put implements [mem.BufferPool]. gRPC calls it when it is done with the response.
func (w *unreadResponse) Put(*[]byte) { w.stopCounting() }

// stopCounting stops counting the response. It is idempotent.
func (w *unreadResponse) stopCounting() {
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
