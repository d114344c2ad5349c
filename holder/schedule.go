package holder

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// never is a time in the infinite future.
const never = time.Duration(1<<63 - 1)

type leaseTimer = timerheap.Timer[time.Duration, *Lease]

// schedule says when the holder's loop has work. The holder's mutex guards it.
type schedule struct {
	// round is when all leases are renewed next. It does not depend on responses, so an outage
	// neither synchronizes holders nor separates the leases of one.
	round time.Duration
	// order has the leases in the order of their grants, and some that were removed. With a stable
	// order, each lease of a long round is renewed at even intervals.
	order []*Lease
	// extras has the leases that cannot wait for that round. It is normally empty.
	extras timerheap.Heap[time.Duration, *Lease]
	// deadlines has the leases that are held, at or before their deadline: a renewal does not
	// update it.
	deadlines timerheap.Heap[time.Duration, *Lease]
	armed     time.Duration // when the loop next wakes
}

// wakeByLocked makes the loop run no later than at.
func (h *Holder) wakeByLocked(at time.Duration) {
	if at < h.schedule.armed {
		wakeup.Signal(h.wake)
	}
}

// addLocked adds l, whose acquire was sent at sent. The first lease starts the rounds.
func (h *Holder) addLocked(l *Lease, sent time.Duration) {
	if len(h.leases) == 0 {
		h.schedule.round = sent + spread(h.timing.interval())
		h.wakeByLocked(h.schedule.round)
	}
	h.leases[l] = struct{}{}
	h.schedule.order = append(h.schedule.order, l)
}

// remove ends the renewals and checks of l.
func (h *Holder) remove(l *Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.leases, l)
	if len(h.schedule.order) > 2*len(h.leases) {
		h.schedule.order = slices.DeleteFunc(h.schedule.order, func(l *Lease) bool {
			_, known := h.leases[l]
			return !known
		})
	}
	h.schedule.extras.Remove(&l.extraTimer)
	h.schedule.deadlines.Remove(&l.deadlineTimer)
}

// watchDeadlineLocked schedules a check at the deadline of the lease, which is held.
func (l *Lease) watchDeadlineLocked() {
	h, at := l.holder, l.deadlineLocked()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.schedule.deadlines.Set(&l.deadlineTimer, l, at)
	h.wakeByLocked(at)
}

// renewByLocked sets the latest time for the next automatic renewal.
func (l *Lease) renewByLocked(at time.Duration) {
	h := l.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	if at >= h.schedule.round || !l.automaticLocked() {
		h.schedule.extras.Remove(&l.extraTimer)
		return
	}
	h.schedule.extras.Set(&l.extraTimer, l, at)
	h.wakeByLocked(at)
}

// takeDeadline removes and returns a lease whose deadline may have passed at now, or nil.
func (h *Holder) takeDeadline(now time.Duration) *Lease {
	h.mu.Lock()
	defer h.mu.Unlock()
	l, at, ok := h.schedule.deadlines.First()
	if !ok || at > now {
		return nil
	}
	h.schedule.deadlines.Remove(&l.deadlineTimer)
	return l
}

// takeDue returns the leases to renew at now: all, if a round is due. An extra renewal shares its
// request with those that are due soon after it.
func (h *Holder) takeDue(now time.Duration) (due []*Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &h.schedule
	if l, at, ok := s.extras.First(); ok && at <= now {
		for soon := now + h.timing.interval()/8; ok && at <= soon; l, at, ok = s.extras.First() {
			s.extras.Remove(&l.extraTimer)
			due = append(due, l)
		}
	}
	if now < s.round {
		return due
	}
	s.round = now + spread(h.timing.interval())
	return slices.Clone(s.order)
}

// arm returns when the loop has work next. From then on, earlier work wakes it.
func (h *Holder) arm() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &h.schedule
	s.armed = never
	if len(h.leases) > 0 {
		s.armed = s.round
	}
	if _, at, ok := s.extras.First(); ok {
		s.armed = min(s.armed, at)
	}
	if _, at, ok := s.deadlines.First(); ok {
		s.armed = min(s.armed, at)
	}
	return s.armed
}
