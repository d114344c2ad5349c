package sendbudget

import "slices"

// room is a number of bytes that calls wait for: the flow with the least reserved goes first, and
// otherwise the oldest call. It is guarded by the mutex of its budget.
type room struct {
	limit, used int
	waiters     []*roomWaiter
	reserved    map[string]int // by flow
}

// roomWaiter is a call that waits for room.
type roomWaiter struct {
	flow  string
	bytes int
	done  chan struct{} // closed when it has the room
}

// fits reports whether there is room. One call always has it, however much it needs.
func (r *room) fits(bytes int) bool { return r.used == 0 || r.used+bytes <= r.limit }

// join returns a waiter, which may have the room already.
func (r *room) join(flow string, bytes int) *roomWaiter {
	if r.reserved == nil {
		r.reserved = map[string]int{}
	}
	w := &roomWaiter{flow: flow, bytes: bytes, done: make(chan struct{})}
	r.waiters = append(r.waiters, w)
	r.add(0)
	return w
}

// leave gives up w, and the room that it was given meanwhile.
func (r *room) leave(w *roomWaiter) {
	if at := slices.Index(r.waiters, w); at >= 0 {
		r.waiters = slices.Delete(r.waiters, at, at+1)
		r.add(0)
	} else {
		r.release(w.flow, w.bytes)
	}
}

// release returns the room that a waiter was given.
func (r *room) release(flow string, bytes int) {
	if r.reserved[flow] -= bytes; r.reserved[flow] == 0 {
		delete(r.reserved, flow)
	}
	r.add(-bytes)
}

// add counts that many more bytes as used, or fewer if bytes is below 0, and serves the waiters.
func (r *room) add(bytes int) {
	r.used += bytes
	for len(r.waiters) > 0 {
		w := slices.MinFunc(r.waiters, func(a, b *roomWaiter) int { return r.reserved[a.flow] - r.reserved[b.flow] })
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
