package holder

import (
	"time"

	"github.com/leasenode/leasenode/internal/timerheap"
	"github.com/leasenode/leasenode/internal/wakeup"
)

// never is a time that does not come.
const never = time.Duration(1<<63 - 1)

// scheduleEntry is a lease's entry in the schedule.
type scheduleEntry = timerheap.Timer[time.Duration, *Lease]

// schedule is a heap of leases by the time of their next check.
type schedule = timerheap.Heap[time.Duration, *Lease]

// scheduleLocked schedules the next check of the lease: when its renewal is due, or at its
// deadline. The caller holds the lease's mutex.
func (l *Lease) scheduleLocked() {
	at := l.due
	if l.fence == nil {
		at = min(at, l.deadlineLocked())
	}
	l.holder.reschedule(l, at)
}

// reschedule sets the time of the next check of l. It does nothing for a lease that was removed.
func (h *Holder) reschedule(l *Lease, at time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, known := h.leases[l]; !known {
		return
	}
	h.schedule.Set(&l.scheduled, l, at)
	if at < h.armed {
		wakeup.Signal(h.wake)
	}
}

// remove ends the checks of l.
func (h *Holder) remove(l *Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.leases, l)
	h.schedule.Remove(&l.scheduled)
}

// takeDue removes and returns the leases whose check is due at now. If there are any, it adds
// those that are due soon after, so that their renewals share a request. The check of a lease
// schedules it again.
func (h *Holder) takeDue(now time.Duration) []*Lease {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.armed = 0 // being awake
	l, at, ok := h.schedule.First()
	if !ok || at > now {
		return nil
	}
	var due []*Lease
	for soon := now + h.timing.interval()/8; ok && at <= soon; l, at, ok = h.schedule.First() {
		h.schedule.Remove(&l.scheduled)
		due = append(due, l)
	}
	return due
}

// arm returns the time of the next check. From then on reschedule wakes the loop for an earlier
// one.
func (h *Holder) arm() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.armed = never
	if _, at, ok := h.schedule.First(); ok {
		h.armed = at
	}
	return h.armed
}
