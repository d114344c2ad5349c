package sendbudget

import "slices"

// capacity is a semaphore of bytes, which a [ResponseBudget] uses to make large responses wait. The mutex of
// that budget guards it.
//
// It is fair between flows, that is, between clients. The next waiter is the one whose flow has reserved the
// least and, among those, the oldest.
type capacity struct {
	limit int
	// used is the sum of reserved, plus the bytes of unread responses that a connection has counted with add.
	used     int
	waiters  []*capacityWaiter // oldest first
	reserved map[string]int    // the bytes granted to waiters and not released yet, by flow
}

// capacityWaiter is a call that waits for capacity.
type capacityWaiter struct {
	flow  string
	bytes int
	done  chan struct{} // closed when granted
}

func (w *capacityWaiter) isGranted() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

// fits reports whether bytes are available. If nothing is used, any size fits, or a very large response could
// never be sent.
func (c *capacity) fits(bytes int) bool { return c.used == 0 || c.used+bytes <= c.limit }

// join enqueues a waiter, which may be granted immediately.
func (c *capacity) join(flow string, bytes int) *capacityWaiter {
	if c.reserved == nil {
		c.reserved = map[string]int{}
	}
	w := &capacityWaiter{flow: flow, bytes: bytes, done: make(chan struct{})}
	c.waiters = append(c.waiters, w)
	c.serve()
	return w
}

// leave cancels w, and releases its bytes if they were granted meanwhile.
func (c *capacity) leave(w *capacityWaiter) {
	if at := slices.Index(c.waiters, w); at >= 0 {
		c.waiters = slices.Delete(c.waiters, at, at+1)
		c.serve()
	} else {
		c.release(w.flow, w.bytes)
	}
}

// release returns the bytes granted to a waiter.
func (c *capacity) release(flow string, bytes int) {
	c.reserved[flow] -= bytes
	if c.reserved[flow] == 0 {
		delete(c.reserved, flow)
	}
	c.add(-bytes)
}

// add adjusts the usage by bytes, which may be negative, and serves the waiters.
func (c *capacity) add(bytes int) {
	c.used += bytes
	c.serve()
}

// serve grants bytes to the waiters in turn, until the next one does not fit.
func (c *capacity) serve() {
	for len(c.waiters) > 0 {
		w := slices.MinFunc(c.waiters, func(a, b *capacityWaiter) int {
			return c.reserved[a.flow] - c.reserved[b.flow]
		})
		if !c.fits(w.bytes) {
			return
		}
		at := slices.Index(c.waiters, w)
		c.waiters = slices.Delete(c.waiters, at, at+1)
		c.reserved[w.flow] += w.bytes
		c.used += w.bytes
		close(w.done)
	}
}
