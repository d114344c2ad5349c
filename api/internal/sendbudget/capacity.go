package sendbudget

import "slices"

// capacity is a fair semaphore of bytes: the flow with the least reserved goes first, then the
// oldest call. The mutex of its budget guards it.
type capacity struct {
	limit, used int
	waiters     []*capacityWaiter
	reserved    map[string]int // by flow
}

// capacityWaiter is a call that waits for capacity.
type capacityWaiter struct {
	flow  string
	bytes int
	done  chan struct{} // closed when granted
}

// fits reports whether bytes are available. A single call always fits.
func (r *capacity) fits(bytes int) bool { return r.used == 0 || r.used+bytes <= r.limit }

// join enqueues a waiter, which may be granted immediately.
func (r *capacity) join(flow string, bytes int) *capacityWaiter {
	if r.reserved == nil {
		r.reserved = map[string]int{}
	}
	w := &capacityWaiter{flow: flow, bytes: bytes, done: make(chan struct{})}
	r.waiters = append(r.waiters, w)
	r.add(0)
	return w
}

// leave cancels w, and releases its bytes if they were granted meanwhile.
func (r *capacity) leave(w *capacityWaiter) {
	if at := slices.Index(r.waiters, w); at >= 0 {
		r.waiters = slices.Delete(r.waiters, at, at+1)
		r.add(0)
	} else {
		r.release(w.flow, w.bytes)
	}
}

// release returns the bytes granted to a waiter.
func (r *capacity) release(flow string, bytes int) {
	r.reserved[flow] -= bytes
	if r.reserved[flow] == 0 {
		delete(r.reserved, flow)
	}
	r.add(-bytes)
}

// add adjusts the usage by bytes, which may be negative, and serves the waiters.
func (r *capacity) add(bytes int) {
	r.used += bytes
	for len(r.waiters) > 0 {
		w := slices.MinFunc(r.waiters, func(a, b *capacityWaiter) int { return r.reserved[a.flow] - r.reserved[b.flow] })
		if !r.fits(w.bytes) {
			return
		}
		at := slices.Index(r.waiters, w)
		r.waiters = slices.Delete(r.waiters, at, at+1)
		r.reserved[w.flow] += w.bytes
		r.used += w.bytes
		close(w.done)
	}
}
