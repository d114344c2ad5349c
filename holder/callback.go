package holder

import (
	"slices"
	"sync"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// maxChanges is how many changes wait for the callback before only the latest of each lease is
// kept. In an outage, all leases of a holder change at once.
const maxChanges = 10_000

// changes calls a callback with changes, in order, on a goroutine of its own.
type changes struct {
	deliver func(Change)
	joined  sync.WaitGroup

	mu     sync.Mutex
	queue  []Change
	limit  int // of queue
	closed bool
	more   chan struct{} // has a token if the queue may have changed
}

// startChanges starts the deliveries to deliver. If that is nil, changes are dropped.
func startChanges(deliver func(Change)) *changes {
	c := &changes{deliver: deliver, limit: maxChanges, more: make(chan struct{}, 1)}
	if deliver != nil {
		c.joined.Go(c.deliverLoop)
	}
	return c
}

func (c *changes) add(change Change) {
	if c.deliver == nil {
		return
	}
	c.mu.Lock()
	if !c.closed && !change.Lease.unreported { // if closed, nobody takes it
		c.queue = append(c.queue, change)
		if len(c.queue) > c.limit {
			c.compactLocked()
		}
	}
	c.mu.Unlock()
	wakeup.Signal(c.more)
}

// compactLocked keeps the latest change of each lease only, and none of a lease that has ended before
// the callback heard of it. So the queue has no more changes than the holder has leases, and had when
// the callback began to hang.
func (c *changes) compactLocked() {
	seen := map[*Lease]bool{}
	var latest []Change
	for _, change := range slices.Backward(c.queue) {
		l := change.Lease
		switch {
		case seen[l]:
			continue
		case !l.reported && change.State != StateHeld && change.State != StateFenced:
			l.unreported = true
		default:
			latest = append(latest, change)
		}
		seen[l] = true
	}
	slices.Reverse(latest)
	c.queue, c.limit = latest, max(maxChanges, 2*len(latest))
}

func (c *changes) deliverLoop() {
	for range c.more {
		batch, closed := c.take()
		for _, change := range batch {
			c.deliver(change)
		}
		if closed {
			return
		}
	}
}

// take empties the queue.
func (c *changes) take() (batch []Change, closed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	batch = c.queue
	c.queue, c.limit = nil, maxChanges
	for _, change := range batch {
		change.Lease.reported = true
	}
	return batch, c.closed
}

// close delivers the remaining changes and returns after the last call.
func (c *changes) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	wakeup.Signal(c.more)
	c.joined.Wait()
}
