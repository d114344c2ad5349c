package sendbudget

import "slices"

// semaphore counts bytes. A [ResponseBudget] uses it to make large responses wait. The mutex of
// that budget guards it.
//
// It is fair between flows, that is, between clients. The next waiter is the one whose flow has reserved the
// least and, among those, the oldest.
type semaphore struct {
	limit int
	// used is the sum of reserved, plus the bytes of unread responses that a connection has counted with add.
	used     int
	waiters  []*semaphoreWaiter // oldest first
	reserved map[string]int     // the bytes granted to waiters and not released yet, by flow
}

// semaphoreWaiter is a call that waits for bytes.
type semaphoreWaiter struct {
	flow  string
	bytes int
	done  chan struct{} // closed when granted
}

func (w *semaphoreWaiter) isGranted() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

// fits reports whether bytes are available. If nothing is used, any size fits, or a very large response could
// never be sent.
func (s *semaphore) fits(bytes int) bool { return s.used == 0 || s.used+bytes <= s.limit }

// join enqueues a waiter, which may be granted immediately.
func (s *semaphore) join(flow string, bytes int) *semaphoreWaiter {
	if s.reserved == nil {
		s.reserved = map[string]int{}
	}
	w := &semaphoreWaiter{flow: flow, bytes: bytes, done: make(chan struct{})}
	s.waiters = append(s.waiters, w)
	s.serve()
	return w
}

// leave cancels w, and releases its bytes if they were granted meanwhile.
func (s *semaphore) leave(w *semaphoreWaiter) {
	if at := slices.Index(s.waiters, w); at >= 0 {
		s.waiters = slices.Delete(s.waiters, at, at+1)
		s.serve()
	} else {
		s.release(w.flow, w.bytes)
	}
}

// release returns the bytes granted to a waiter.
func (s *semaphore) release(flow string, bytes int) {
	s.reserved[flow] -= bytes
	if s.reserved[flow] == 0 {
		delete(s.reserved, flow)
	}
	s.add(-bytes)
}

// add adjusts the usage by bytes, which may be negative, and serves the waiters.
func (s *semaphore) add(bytes int) {
	s.used += bytes
	s.serve()
}

// serve grants bytes to the waiters in turn, until the next one does not fit.
func (s *semaphore) serve() {
	for len(s.waiters) > 0 {
		w := slices.MinFunc(s.waiters, func(a, b *semaphoreWaiter) int {
			return s.reserved[a.flow] - s.reserved[b.flow]
		})
		if !s.fits(w.bytes) {
			return
		}
		at := slices.Index(s.waiters, w)
		s.waiters = slices.Delete(s.waiters, at, at+1)
		s.reserved[w.flow] += w.bytes
		s.used += w.bytes
		close(w.done)
	}
}
