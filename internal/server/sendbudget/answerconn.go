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

// stuckAfter is how long a client may take no answer before its large answers are refused instead
// of waiting for the earlier ones.
const stuckAfter = 2 * time.Second

// ResponseConn is a client connection with its unread answers.
type ResponseConn struct {
	net.Conn
	budget  *ResponseBudget
	evicted atomic.Bool

	// What follows is guarded by budget.mu.
	unread int // bytes
	// room is used by the unread answers, and by those that are reserved.
	room room
	// readAt is when the client last took an answer, or when the first unread one came.
	readAt time.Time
	closed bool
}

// Evicted reports whether the budget has closed the connection, and not its client.
func (c *ResponseConn) Evicted() bool { return c.evicted.Load() }

// Close closes the connection. Its answers no longer count.
func (c *ResponseConn) Close() error {
	err := c.Conn.Close()
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	c.forgetLocked()
	return err
}

// forgetLocked has the answers of c count no longer.
func (c *ResponseConn) forgetLocked() {
	c.closed = true
	c.budget.unread -= c.unread
	c.room.add(-c.unread)
	c.unread = 0
	delete(c.budget.unreadConns, c)
}

// Reserve reserves room for a large answer, before anything is done for it. There are two limits,
// both of the size of the budget: one for the answers that the node makes at the same time, and one
// for those that the client of c has not read, with those that are being made for it. What other
// clients have not read does not matter.
//
// The caller has to call release when the answer counts, or when there is none. Reserve waits
// for room while the client reads. The flow with the least reserved goes first.
//
// Errors: a [*lease.ExhaustedError] if the client has taken no answer for 2 s, and
// [lease.ErrUnavailable] if ctx ends.
func (c *ResponseConn) Reserve(ctx context.Context, bytes int) (release func(), err error) {
	b := c.budget
	if err := b.await(ctx, &c.room, bytes, c.stuckIn); err != nil {
		return nil, err
	}
	if err := b.await(ctx, &b.making, bytes, func(time.Time) time.Duration { return stuckAfter }); err != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		c.room.release(flow.Of(ctx), bytes)
		return nil, err
	}
	return func() { c.release(flow.Of(ctx), bytes) }, nil
}

func (c *ResponseConn) release(name string, bytes int) {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	c.budget.making.release(name, bytes)
	c.room.release(name, bytes)
}

// await returns when there are bytes of room in r, with the errors of [ResponseConn.Reserve]. stuckIn
// returns how long it is still worth to wait.
func (b *ResponseBudget) await(ctx context.Context, r *room, bytes int, stuckIn func(now time.Time) time.Duration) error {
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

func (b *ResponseBudget) awaitDone(ctx context.Context, w *roomWaiter, stuckIn func(now time.Time) time.Duration) error {
	select {
	case <-w.done:
		return nil
	default:
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-w.done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("there is no room yet for the answer: %w (%w)", lease.ErrUnavailable, context.Cause(ctx))
		case <-timer.C:
		}
		left := stuckIn(time.Now())
		if left <= 0 {
			return &lease.ExhaustedError{Resource: "bytes of answers that the client has not read", Limit: uint64(b.bytes)}
		}
		timer.Reset(left)
	}
}

// stuckIn returns for how long the client may still take no answer. It is stuck at 0.
func (c *ResponseConn) stuckIn(now time.Time) time.Duration {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	if c.unread == 0 {
		return stuckAfter
	}
	return c.readAt.Add(stuckAfter).Sub(now)
}

// Add counts that many more bytes of answers as unread, or fewer if bytes is below 0.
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
	if c.unread += bytes; c.unread == 0 {
		delete(b.unreadConns, c)
	}
	c.room.add(bytes)
}

// Message returns answer as a message for gRPC, which counts as unread until gRPC has written it
// to the connection.
func (c *ResponseConn) Message(result proto.Message) (*Message, error) {
	data, err := Encode(result)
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

// writing is an answer that gRPC is writing: the buffer pool to which its memory returns.
type writing struct {
	conn  *ResponseConn
	bytes int
	ended atomic.Bool
}

var _ mem.BufferPool = (*writing)(nil)

// Get implements [mem.BufferPool]. gRPC does not use it.
func (w *writing) Get(length int) *[]byte { b := make([]byte, length); return &b }

// Put implements [mem.BufferPool]: gRPC no longer needs the answer.
func (w *writing) Put(*[]byte) { w.done() }

// done has the answer count no longer. It is idempotent.
func (w *writing) done() {
	if w.ended.Swap(true) {
		return
	}
	b := w.conn.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	w.conn.readAt = time.Now()
	w.conn.addLocked(-w.bytes)
}
