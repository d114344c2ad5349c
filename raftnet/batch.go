package raftnet

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// call has the mutations of one caller, which waits for their outcomes.
type call struct {
	ctx   context.Context // the caller's: items that are not packed when it ends are dropped
	items []item
	// lingerUntil is how long the items wait for an entry that is made for other items. Then
	// they get one of their own. With the zero time they do not wait.
	lingerUntil time.Time
	left        atomic.Int64
	done        chan struct{} // closed when all have an outcome
}

// item is one mutation of a call, or a tick if it has none.
type item struct {
	call    *call
	body    []byte
	state   atomic.Int32
	outcome lease.Outcome // set before state is finished

	mutation *lease.Mutation // what body encodes
	to       string          // the owner that a release names as the next; empty for the first waiter
	poll     *poll           // the poll whose acquire it is, and which gets the outcome in place of call
	cause    grantCause      // why poll is tried out of the queue's order; empty if it is not
	wake     bool            // the lease of the key has ended: its first waiter is tried
}

// The states of an item. The move from waiting is atomic, and decides whether the item can
// ever be in the log.
const (
	waiting int32 = iota
	packed
	dropped
	finished
)

func newCall(ctx context.Context, bodies [][]byte) *call {
	c := &call{ctx: ctx, items: make([]item, len(bodies)), done: make(chan struct{})}
	for i, body := range bodies {
		c.items[i].call, c.items[i].body = c, body
	}
	c.left.Store(int64(len(bodies)))
	return c
}

// finish sets the outcome of the item. It is called once, by the goroutine that packed or
// dropped the item.
func (it *item) finish(outcome lease.Outcome) {
	if it.poll != nil {
		it.poll.queues.setOutcome(it, outcome)
		return
	}
	it.outcome = outcome
	it.state.Store(finished)
	if it.call.left.Add(-1) == 0 {
		close(it.call.done)
	}
}

// abandon returns the outcome for a caller that stops waiting because of cause.
func (it *item) abandon(cause error) lease.Outcome {
	if it.state.CompareAndSwap(waiting, dropped) {
		return lease.Outcome{Err: fmt.Errorf("%w: it was not proposed yet: %w", lease.ErrUnavailable, cause)}
	}
	if it.state.Load() == finished {
		return it.outcome
	}
	return lease.Outcome{Err: fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, cause)}
}

// proposalQueue has the items that wait to be packed, in order of arrival.
type proposalQueue struct {
	// added gets a signal, never more than one pending.
	added    chan struct{}
	maxBytes int

	mu     sync.Mutex
	items  []*item
	bytes  int
	closed bool
	// urgent is how many items do not linger. lingerUntil is the earliest lingerUntil of the
	// others; that of a dropped item still counts, so that the item that replaces it waits no
	// longer than it would have.
	urgent      int
	lingerUntil time.Time
}

func newProposalQueue(maxBytes int) *proposalQueue {
	return &proposalQueue{maxBytes: maxBytes, added: make(chan struct{}, 1)}
}

// add puts all items of c at the end, or none.
func (q *proposalQueue) add(c *call) error {
	size := 0
	for i := range c.items {
		size += len(c.items[i].body)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return fmt.Errorf("this node is stopping: %w", lease.ErrUnavailable)
	}
	if q.bytes+size > q.maxBytes {
		return &lease.ExhaustedError{Resource: "bytes of waiting requests", Limit: uint64(q.maxBytes)}
	}
	q.append(c)
	q.bytes += size
	wakeup.Signal(q.added)
	return nil
}

func (q *proposalQueue) append(c *call) {
	for i := range c.items {
		q.items = append(q.items, &c.items[i])
	}
	switch {
	case c.lingerUntil.IsZero():
		q.urgent += len(c.items)
	case q.lingerUntil.IsZero() || c.lingerUntil.Before(q.lingerUntil):
		q.lingerUntil = c.lingerUntil
	}
}

// takeBatch removes items from the front, of at most maxBytes together, and marks them
// packed. Items whose callers have stopped waiting are dropped.
func (q *proposalQueue) takeBatch(maxBytes int) []*item {
	q.mu.Lock()
	defer q.mu.Unlock()
	var taken []*item
	size, n := 0, 0
	for _, it := range q.items {
		if size+len(it.body) > maxBytes && len(taken) > 0 {
			break
		}
		n++
		q.bytes -= len(it.body)
		if it.call.lingerUntil.IsZero() {
			q.urgent--
		}
		if it.call.ctx.Err() != nil || !it.state.CompareAndSwap(waiting, packed) {
			continue
		}
		size += len(it.body)
		taken = append(taken, it)
	}
	clear(q.items[:n])
	q.items = q.items[n:]
	if len(q.items) == 0 {
		q.items, q.lingerUntil = nil, time.Time{}
	}
	return taken
}

// length returns the number of queued items.
func (q *proposalQueue) length() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.items)
}

// size returns the bytes of the queued items.
func (q *proposalQueue) size() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.bytes
}

// failAll fails all queued items with err. They are certainly not done.
func (q *proposalQueue) failAll(err error) {
	q.mu.Lock()
	items := q.items
	q.items, q.bytes, q.urgent, q.lingerUntil = nil, 0, 0, time.Time{}
	q.mu.Unlock()
	for _, it := range items {
		if it.state.CompareAndSwap(waiting, packed) {
			it.finish(lease.Outcome{Err: err})
		}
	}
}

// closeWith adds one last call, and closes the queue to all later ones.
func (q *proposalQueue) closeWith(last *call) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.append(last)
	wakeup.Signal(q.added)
}

// lingerLeft returns how much longer the queued items linger, and whether there are any.
func (q *proposalQueue) lingerLeft() (left time.Duration, queued bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.urgent > 0 || len(q.items) == 0 {
		return 0, q.urgent > 0
	}
	return time.Until(q.lingerUntil), true
}
