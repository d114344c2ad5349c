package holder

import (
	"container/heap"
	"time"

	"github.com/leasenode/leasenode/internal/wakeup"
)

// never is a time that does not come.
const never = time.Duration(1<<63 - 1)

// scheduleEntry is a lease's entry in the schedule.
type scheduleEntry struct {
	at    time.Duration // when the lease is checked next
	index int           // in the schedule, or -1
}

// schedule is a heap of leases by the time of their next check.
type schedule []*Lease

func (s schedule) Len() int           { return len(s) }
func (s schedule) Less(i, j int) bool { return s[i].scheduled.at < s[j].scheduled.at }

func (s schedule) Swap(i, j int) {
	s[i], s[j] = s[j], s[i]
	s[i].scheduled.index, s[j].scheduled.index = i, j
}

func (s *schedule) Push(x any) {
	l := x.(*Lease)
	l.scheduled.index = len(*s)
	*s = append(*s, l)
}

func (s *schedule) Pop() any {
	last := len(*s) - 1
	l := (*s)[last]
	(*s)[last] = nil
	*s = (*s)[:last]
	l.scheduled.index = -1
	return l
}

// scheduleLocked schedules the next check of the lease: when its renewal is due, or at its
// deadline. The caller holds the lease's mutex, and the lease has not ended.
func (l *Lease) scheduleLocked() {
	at := never
	if !l.requests.busy {
		at = l.due
	}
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
	l.scheduled.at = at
	if l.scheduled.index < 0 {
		heap.Push(&h.schedule, l)
	} else {
		heap.Fix(&h.schedule, l.scheduled.index)
	}
	if at < h.armed {
		wakeup.Signal(h.wake)
	}
}

// remove ends the checks of l.
func (h *Holder) remove(l *Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.leases, l)
	if l.scheduled.index >= 0 {
		heap.Remove(&h.schedule, l.scheduled.index)
	}
}

// takeDue removes and returns the leases whose check is due at now. If there are any, it adds
// those that are due soon after, so that their renewals share a request. The check of a lease
// schedules it again.
func (h *Holder) takeDue(now time.Duration) []*Lease {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.armed = 0 // being awake
	if len(h.schedule) == 0 || h.schedule[0].scheduled.at > now {
		return nil
	}
	var due []*Lease
	for soon := now + h.timing.interval()/8; len(h.schedule) > 0 && h.schedule[0].scheduled.at <= soon; {
		due = append(due, heap.Pop(&h.schedule).(*Lease))
	}
	return due
}

// arm returns the time of the next check. From then on reschedule wakes the loop for an earlier
// one.
func (h *Holder) arm() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.armed = never
	if len(h.schedule) > 0 {
		h.armed = h.schedule[0].scheduled.at
	}
	return h.armed
}
