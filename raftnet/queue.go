package raftnet

import (
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// priority determines the order in which queued items are proposed: first, renewal, normal, last.
type priority uint8

const (
	priorityNormal priority = iota // the default
	priorityRenewal
	// priorityFirst is for the leader's own release of a grant whose client never received it; see [grantDelivery]. If
	// the client's retried acquire overtook that release, the client would get a lease that is about to end.
	priorityFirst
	// priorityLast follows everything else, and closes the queue. A node that stops uses it for a final tick: an item
	// without a mutation, which only advances the cluster clock.
	priorityLast
	priorities // the number of priorities
)

// proposalQueue holds the items that wait to be packed into a log entry. It is safe for concurrent use.
//
// An [item] is usually one mutation, and a [call] is the items that one caller has submitted together.
//
// Items are ordered by priority first. Within a priority, each client has its own first-in, first-out "lane". The lanes
// take turns at filling an entry, so that one client's burst does not delay the others. Package flow identifies the
// clients.
type proposalQueue struct {
	// added is signaled when items are queued.
	added    chan struct{}
	maxBytes int

	mu           sync.Mutex
	lanes        roundRobin
	lingering    lingering // how long the items may wait for more to arrive; see lingerLeft
	count, bytes int
	closed       bool
	maxItems     int // the most items in one log entry; see [entryCost.itemLimit]
	// maxNormal limits the items of priorityNormal in one log entry.
	maxNormal int
}

func newProposalQueue(maxBytes int) *proposalQueue {
	return &proposalQueue{
		maxBytes:  maxBytes,
		maxItems:  maxEntryItems,
		maxNormal: maxEntryItems,
		added:     make(chan struct{}, 1),
		lanes:     roundRobin{byName: map[laneName]*lane{}},
	}
}

// add queues all items of c, or none.
//
// A lane may not grow larger than the queue's free space. One client can thus fill only about half of the
// queue, a second one half of the rest, and so on, which leaves space for others.
func (q *proposalQueue) add(c *call) error {
	name := laneName{priority: c.priority, flow: flow.Of(c.ctx), session: c.onSession}
	size := 0
	for i := range c.items {
		size += len(c.items[i].body)
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return fmt.Errorf("this node is stopping: %w", lease.ErrUnavailable)
	}

	l := q.lanes.lane(name)
	if c.priority == priorityRenewal {
		q.dropAbandonedLocked(l)
	}

	freeBytes := q.maxBytes - q.bytes
	if size > 0 && l.bytes+size > freeBytes { // a tick has no size, and always fits
		return &lease.ExhaustedError{Resource: "bytes of queued requests", Limit: uint64(q.maxBytes)}
	}

	q.lanes.push(l, c.items)
	q.bytes += size
	q.count += len(c.items)
	q.lingering.callAdded(c)
	q.closed = c.priority == priorityLast
	wakeup.Signal(q.added)
	return nil
}

// dropAbandonedLocked removes the leading items of l whose callers have given up. While the proposer is stalled,
// holders keep timing out and retrying their renewals, which would fill the lane. One item stays, because a lane
// that waits for its turn must not be empty.
func (q *proposalQueue) dropAbandonedLocked(l *lane) {
	for len(l.items) > 1 && l.items[0].call.ctx.Err() != nil {
		q.popLocked(l)
	}
}

// popLocked removes the first item of l, and updates the counters.
func (q *proposalQueue) popLocked(l *lane) {
	it := l.pop()
	q.bytes -= len(it.body)
	q.count--
	q.lingering.itemRemoved(it)
	if q.count == 0 {
		q.lingering.queueEmptied()
	}
}

// length returns the number of queued items.
func (q *proposalQueue) length() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.count
}

// size returns the bytes of the queued items.
func (q *proposalQueue) size() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.bytes
}

// lingerLeft returns how much longer the queued items linger, and whether there are any. An item that is not urgent
// "lingers": it waits briefly for others with which to share a log entry.
func (q *proposalQueue) lingerLeft() (left time.Duration, queued bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.count == 0 {
		return 0, false
	}
	return q.lingering.left(q.count), true
}
