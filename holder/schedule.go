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
	// round is when the session and the standalone leases are renewed next. It does not depend on
	// responses, so an outage neither synchronizes holders nor separates the leases of one.
	round time.Duration
	// Before that round, a missing session is opened at open, the session is renewed at sessionDue, and
	// some standalone lease may need a renewal at leasesDue.
	open, sessionDue, leasesDue time.Duration
	// standalone has the leases that need renewals of their own, oldest first, and stale others that no
	// longer do. It is empty at rest.
	standalone []*Lease
	stale      int
	// deadlines has the held leases whose deadline is not the session's, at or before their deadline:
	// a renewal does not update it.
	deadlines timerheap.Heap[time.Duration, *Lease]
	armed     time.Duration // when the loop next wakes
}

// compact drops the stale leases.
func (s *schedule) compact() {
	s.stale = 0
	s.standalone = slices.DeleteFunc(s.standalone, func(l *Lease) bool {
		l.listed = l.standalone
		return !l.listed
	})
}

// wakeBy makes the loop run no later than at.
func (h *Holder) wakeBy(at time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wakeByLocked(at)
}

func (h *Holder) wakeByLocked(at time.Duration) {
	if at < h.schedule.armed {
		wakeup.Signal(h.wake)
	}
}

// planRoundLocked schedules the round that follows a renewal or grant at from. A session is opened
// an eighth of the way there: a short lock needs none, and the leader learns of a surge of new holders
// in time to stop it.
func (h *Holder) planRoundLocked(from time.Duration) {
	s := &h.schedule
	s.round = from + spread(h.timing.interval())
	s.open, s.sessionDue, s.leasesDue = never, never, never
	if h.config.Renewal == Automatic && h.session.Load() == nil {
		s.open = from + h.timing.interval()/8
	}
	h.wakeByLocked(min(s.round, s.open))
}

// addLocked adds l, whose acquire was sent at sent. The first lease starts the rounds, with the
// previous session if that lasts until the first of them.
func (h *Holder) addLocked(l *Lease, sent time.Duration) {
	if h.leases.size == 0 {
		if s := h.session.Load(); s != nil && s.deadline() <= sent+h.timing.maxInterval() {
			h.session.CompareAndSwap(s, nil)
		}
		h.planRoundLocked(sent)
	}
	h.leases.add(l)
}

// remove ends the checks of l.
func (h *Holder) remove(l *Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.leases.remove(l)
	h.schedule.deadlines.Remove(&l.deadlineTimer)
}

// watchDeadlineLocked schedules a check at the deadline of the lease, which is held.
func (l *Lease) watchDeadlineLocked() {
	if l.attached && l.end <= l.session.end() {
		return // the session checks it
	}
	h, at := l.holder, l.deadlineLocked()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.schedule.deadlines.Set(&l.deadlineTimer, l, at)
	h.wakeByLocked(at)
}

// scheduleLocked adds the lease to the rounds or removes it, as its state requires.
func (l *Lease) scheduleLocked() {
	h, standalone := l.holder, l.automaticLocked() && !l.attached
	h.mu.Lock()
	defer h.mu.Unlock()
	if l.standalone == standalone {
		return
	}
	l.standalone, l.due = standalone, never
	switch s := &h.schedule; {
	case !standalone:
		if s.stale++; 2*s.stale > len(s.standalone) {
			s.compact()
		}
	case l.listed:
		s.stale--
	default:
		l.listed, s.standalone = true, append(s.standalone, l)
	}
}

// renewBy sets the latest time for the next renewal of those leases that are standalone.
func (h *Holder) renewBy(at time.Duration, leases ...*Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, l := range leases {
		if l.due = at; l.standalone && at < h.schedule.leasesDue {
			h.schedule.leasesDue = at
			h.wakeByLocked(at)
		}
	}
}

// renewSessionBy sets the latest time for the next renewal of s, if it is current.
func (h *Holder) renewSessionBy(s *session, at time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.session.Load() == s {
		h.schedule.sessionDue = at
		h.wakeByLocked(at)
	}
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

// dueRequests is what the loop must send.
type dueRequests struct {
	open    bool
	session *session // to renew, or nil
	leases  []*Lease
}

// takeDue returns the requests to send at now. Without leases, the session is left to expire.
func (h *Holder) takeDue(now time.Duration) (due dueRequests) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &h.schedule
	if h.leases.size == 0 {
		return due
	}
	if now >= s.open {
		due.open, s.open = true, never
	}
	if now >= min(s.round, s.sessionDue) {
		due.session, s.sessionDue = h.session.Load(), never
	}
	switch {
	case now >= s.round:
		h.planRoundLocked(now)
		due.leases = s.takeLeases(never)
	case now >= s.leasesDue:
		due.leases = s.takeLeases(min(s.round, now+h.timing.interval()/8)) // those due soon share the request
	}
	return due
}

// takeLeases returns the standalone leases that are due by until, and updates leasesDue.
func (s *schedule) takeLeases(until time.Duration) (due []*Lease) {
	s.compact()
	s.leasesDue = never
	for _, l := range s.standalone {
		if l.due <= until {
			l.due, due = never, append(due, l)
		}
		s.leasesDue = min(s.leasesDue, l.due)
	}
	return due
}

// arm returns when the loop has work next. From then on, earlier work wakes it.
func (h *Holder) arm() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &h.schedule
	s.armed = never
	if h.leases.size > 0 {
		s.armed = min(s.round, s.open, s.sessionDue, s.leasesDue)
	}
	if current := h.session.Load(); current != nil {
		s.armed = min(s.armed, current.nextCheck())
	}
	if _, at, ok := s.deadlines.First(); ok {
		s.armed = min(s.armed, at)
	}
	return s.armed
}
