package raftnet

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// priority determines the order in which queued items are proposed: first, renewal, normal, last.
type priority uint8

const (
	priorityNormal priority = iota
	priorityRenewal
	// priorityFirst is for releasing a grant that reached no client; see [waitQueues]. If the client's retry overtook
	// that release, it would receive a lease that is about to end.
	priorityFirst
	// priorityLast follows everything else, and closes the queue. A node that stops uses it for a final tick.
	priorityLast
	priorities // the number of priorities
)

const (
	// Renewals leave 1/normalShare of an entry to other mutations. Any client can send renewals, even for
	// leases that it does not hold, and could otherwise block all acquires.
	normalShare = 16
	// Clients take turns at filling an entry. A turn ends when its items have cost turnCost, and an item costs
	// its size in bytes plus itemCost. So a turn has at most 16 small items, or a single one of 4 KiB.
	turnCost = 4 << 10
	itemCost = 256
	// Once maxLingering items wait to share an entry, they are proposed immediately. That many are worth an
	// entry, and their calls count toward the server's limit of concurrent requests while they wait.
	maxLingering = 128
)

// proposalQueue holds the items that wait to be packed into a log entry. It is safe for concurrent use.
//
// Items are ordered by priority first. Within a priority, each flow (one client; see package flow) has a
// lane, which holds its items in order of arrival. The lanes take turns of equal cost, so that a busy client
// cannot starve the others. This is deficit round robin.
//
// An item that is not urgent "lingers": it waits until a deadline for others with which to share an entry.
type proposalQueue struct {
	// added is signaled when items are queued.
	added    chan struct{}
	maxBytes int

	mu sync.Mutex
	// lanes indexes the non-empty lanes by name; turns lists them in round-robin order.
	lanes        map[laneName]*lane
	turns        [priorities][]*lane
	count, bytes int
	closed       bool
	maxItems     int // the most items in one log entry; see [entryCost.itemLimit]
	// maxNormal limits the items of priorityNormal in one log entry.
	maxNormal int
	// urgentCount counts the items that do not linger. lingerUntil is the earliest deadline of the others. It is
	// reset only when the queue is empty, so a client that replaces its request does not start a new wait.
	urgentCount int
	lingerUntil time.Time
}

// isUrgent reports whether the items of c are proposed without lingering.
func (c *call) isUrgent() bool { return c.lingerUntil.IsZero() }

type laneName struct {
	priority priority
	flow     string
	// session is set for operations on sessions, which thus get a lane of their own. Otherwise the one renewal on which
	// all its leases depend could wait behind thousands of renewals of single leases.
	session bool
}

// lane holds the items of one flow with one priority.
type lane struct {
	name  laneName
	items []*item
	bytes int
	spent int // the cost of the items that it has added in its current turn
}

func newProposalQueue(maxBytes int) *proposalQueue {
	return &proposalQueue{
		maxBytes:  maxBytes,
		maxItems:  maxEntryItems,
		maxNormal: maxEntryItems,
		added:     make(chan struct{}, 1),
		lanes:     map[laneName]*lane{},
	}
}

// add queues all items of c, or none.
//
// A lane may not grow larger than the queue's free space. One client can thus fill only about half of the
// queue, a second one half of the rest, and so on, which leaves space for others.
func (q *proposalQueue) add(c *call) error {
	name := laneName{priority: c.priority, flow: flow.Of(c.ctx), session: c.sessionCost > 0}
	size := 0
	for i := range c.items {
		size += len(c.items[i].body)
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return fmt.Errorf("this node is stopping: %w", lease.ErrUnavailable)
	}

	l := q.lanes[name]
	if l == nil {
		l = &lane{name: name}
	}

	if c.priority == priorityRenewal {
		q.dropAbandonedLocked(l)
	}

	freeBytes := q.maxBytes - q.bytes
	if size > 0 && l.bytes+size > freeBytes { // a tick (an item without a mutation) has no size, and always fits
		return &lease.ExhaustedError{Resource: "bytes of queued requests", Limit: uint64(q.maxBytes)}
	}
	if len(l.items) == 0 {
		q.lanes[name] = l
		q.turns[c.priority] = append(q.turns[c.priority], l)
	}

	l.items = slices.Grow(l.items, len(c.items))
	for i := range c.items {
		l.items = append(l.items, &c.items[i])
	}

	l.bytes += size
	q.bytes += size
	q.count += len(c.items)
	switch {
	case c.isUrgent():
		q.urgentCount += len(c.items)
	case q.lingerUntil.IsZero() || c.lingerUntil.Before(q.lingerUntil):
		q.lingerUntil = c.lingerUntil
	}

	q.closed = c.priority == priorityLast
	wakeup.Signal(q.added)
	return nil
}

// dropAbandonedLocked removes the leading items of l whose callers have given up. While the proposer is stalled,
// holders keep timing out and retrying their renewals, which would fill the lane. One item stays, because a lane
// in q.turns must not be empty.
func (q *proposalQueue) dropAbandonedLocked(l *lane) {
	for len(l.items) > 1 && l.items[0].call.ctx.Err() != nil {
		q.popLocked(l)
	}
}

// batch is the content of an entry that is being packed.
type batch struct {
	items              []*item
	bytes              int
	maxItems, maxBytes int
}

func (b *batch) fits(it *item) bool {
	if len(b.items) == 0 { // an item that exceeds the limits gets an entry of its own
		return true
	}
	return len(b.items) < b.maxItems && b.bytes+len(it.body) <= b.maxBytes
}

// takeBatch removes the next items, of at most maxBytes together, and marks them packed. Items
// whose callers have stopped waiting are dropped.
func (q *proposalQueue) takeBatch(maxBytes int) []*item {
	q.mu.Lock()
	defer q.mu.Unlock()

	// The two highest priorities go first, but leave a share of the entry free.
	b := batch{maxItems: q.maxItems - q.maxItems/normalShare, maxBytes: maxBytes - maxBytes/normalShare}
	b.items = make([]*item, 0, min(q.count, q.maxItems))
	firstDrained := q.fillLocked(&b, priorityFirst)
	if !firstDrained {
		return b.items
	}
	q.fillLocked(&b, priorityRenewal)

	// Normal items may use the rest, up to their own limit.
	b.maxItems = min(q.maxItems, len(b.items)+q.maxNormal)
	b.maxBytes = maxBytes
	normalDrained := q.fillLocked(&b, priorityNormal)

	// Renewals get whatever is still free.
	b.maxItems = q.maxItems
	renewalsDrained := q.fillLocked(&b, priorityRenewal)
	if renewalsDrained && normalDrained {
		q.fillLocked(&b, priorityLast)
	}
	return b.items
}

// prependRenewals lets queued renewals overtake leftovers, the items that did not fit into the previous entry.
// It takes the renewals from the queue, and returns them followed by leftovers.
func (q *proposalQueue) prependRenewals(leftovers []*item, maxBytes int) []*item {
	q.mu.Lock()
	defer q.mu.Unlock()
	// The batch starts with leftovers[0] only to reserve space for it, so that renewals cannot starve the
	// leftovers.
	b := batch{items: leftovers[:1:1], bytes: len(leftovers[0].body), maxItems: q.maxItems, maxBytes: maxBytes}
	q.fillLocked(&b, priorityRenewal)
	renewals := b.items[1:]
	return append(renewals, leftovers...)
}

// fillLocked moves items of one priority to b, and reports whether all of them fit.
func (q *proposalQueue) fillLocked(b *batch, p priority) bool {
	for len(q.turns[p]) > 0 {
		l := q.turns[p][0]
		if completed := q.takeTurnLocked(b, l); !completed {
			return false // the lane continues its turn in the next batch
		}

		// Move the lane to the back, or remove it if it is empty.
		q.turns[p][0] = nil
		q.turns[p] = q.turns[p][1:]
		l.spent -= turnCost // what it has overspent shortens its next turn
		if len(l.items) > 0 {
			q.turns[p] = append(q.turns[p], l)
		} else {
			delete(q.lanes, l.name)
		}
	}
	return true
}

// takeTurnLocked moves items from l to b until l is empty or has used up its turn. It returns false if b is
// full before that.
func (q *proposalQueue) takeTurnLocked(b *batch, l *lane) (completed bool) {
	// Items are dropped if their caller has given up. Checking a context is slow, so that is done only once for
	// consecutive items of a call. The variable live holds the call that passed the check last.
	var live *call
	for len(l.items) > 0 && l.spent < turnCost {
		it := l.items[0]
		if !b.fits(it) {
			return false
		}
		q.popLocked(l)

		if it.call != live && it.call.ctx.Err() != nil {
			continue
		}
		if taken := it.state.CompareAndSwap(waiting, packed); !taken {
			continue
		}

		live = it.call
		b.items = append(b.items, it)
		b.bytes += len(it.body)
		l.spent += len(it.body) + itemCost
	}
	return true
}

// popLocked removes the first item of l, and updates the counters.
func (q *proposalQueue) popLocked(l *lane) {
	it := l.items[0]
	l.items[0] = nil
	l.items = l.items[1:]
	l.bytes -= len(it.body)
	q.bytes -= len(it.body)
	q.count--
	if it.call.isUrgent() {
		q.urgentCount--
	}
	if q.count == 0 {
		q.lingerUntil = time.Time{}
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

// failAll fails all queued items with err. None of them has been proposed.
func (q *proposalQueue) failAll(err error) {
	all := batch{maxItems: math.MaxInt, maxBytes: math.MaxInt}
	q.mu.Lock()
	for p := range priorities {
		q.fillLocked(&all, p)
	}
	q.mu.Unlock()
	finishAll(all.items, err)
}

// lingerLeft returns how much longer the queued items linger, and whether there are any.
func (q *proposalQueue) lingerLeft() (left time.Duration, queued bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.count == 0 {
		return 0, false
	}
	if q.urgentCount > 0 || q.count >= maxLingering {
		return 0, true
	}
	return time.Until(q.lingerUntil), true
}
