package holder

import (
	"slices"
	"sync"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// maxChanges is the queue length above which only the latest change of each lease is kept. In an
// outage, all leases of a holder change together.
const maxChanges = 10_000

// changeQueue delivers the state changes of leases to [Config.OnChange], in order, on its own goroutine. A slow
// callback thus never blocks the holder.
//
// If the callback falls far behind, the queue is compacted. A lease that began and ended in the meantime is then never
// reported at all. For that, the queue keeps two flags in each [Lease], guarded by the queue's mutex:
//
//	reported    The callback has been given a change of this lease, so it must also learn of the lease's end.
//	suppressed  The lease ended without being reported, so its later changes are dropped too.
type changeQueue struct {
	deliver func(Change)
	wg      sync.WaitGroup

	mu     sync.Mutex
	queue  []Change
	limit  int // the length above which the queue is compacted
	closed bool
	more   chan struct{} // signaled when the queue may have changed
}

// startChangeQueue starts delivery. If deliver is nil, changes are dropped.
func startChangeQueue(deliver func(Change)) *changeQueue {
	c := &changeQueue{deliver: deliver, limit: maxChanges, more: make(chan struct{}, 1)}
	if deliver != nil {
		c.wg.Go(c.deliverLoop)
	}
	return c
}

func (c *changeQueue) add(change Change) {
	if c.deliver == nil {
		return
	}
	c.mu.Lock()
	if !c.closed && !change.Lease.suppressed { // a closed queue is never drained
		c.queue = append(c.queue, change)
		if len(c.queue) > c.limit {
			c.compactLocked()
		}
	}
	c.mu.Unlock()
	wakeup.Signal(c.more)
}

// compactLocked keeps only the latest change of each lease, and drops leases that ended before the
// callback saw them. The queue is thus limited to the current leases plus those that existed when
// the callback blocked.
func (c *changeQueue) compactLocked() {
	seen := map[*Lease]bool{}
	var latest []Change
	for _, change := range slices.Backward(c.queue) {
		l := change.Lease
		ended := change.State != StateHeld && change.State != StateFenced // a fenced lease can still resume
		switch {
		case seen[l]:
			continue
		case !l.reported && ended:
			l.suppressed = true
		default:
			latest = append(latest, change)
		}
		seen[l] = true
	}
	slices.Reverse(latest)
	c.queue = latest
	// If many changes remain, let the queue double first. Otherwise every add would compact it again.
	c.limit = max(maxChanges, 2*len(latest))
}

func (c *changeQueue) deliverLoop() {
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
func (c *changeQueue) take() (batch []Change, closed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	batch = c.queue
	c.queue = nil
	c.limit = maxChanges
	for _, change := range batch {
		change.Lease.reported = true
	}
	return batch, c.closed
}

// close delivers the remaining changes and returns after the last call.
func (c *changeQueue) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	wakeup.Signal(c.more)
	c.wg.Wait()
}
