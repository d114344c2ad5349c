package raftnet

import "time"

// A log entry costs far more than one item in it. So an item that is not urgent, such as a timely renewal of a session,
// "lingers": it waits in the proposal queue until a deadline, for other items with which to share an entry.

// maxLingering is the number of queued items at which they are proposed without further waiting. That many are worth
// an entry, and their calls count toward the server's limit of concurrent requests while they wait.
const maxLingering = 128

// lingering decides when the queued items are due to be proposed.
type lingering struct {
	urgentItems int // how many queued items must not wait
	// deadline is the earliest lingerUntil of the items that linger. It is reset only when the queue is empty, so a
	// client that replaces its request does not start a new wait.
	deadline time.Time
}

// isUrgent reports whether the items of c are proposed without lingering.
func (c *call) isUrgent() bool { return c.lingerUntil.IsZero() }

func (l *lingering) callAdded(c *call) {
	switch {
	case c.isUrgent():
		l.urgentItems += len(c.items)
	case l.deadline.IsZero() || c.lingerUntil.Before(l.deadline):
		l.deadline = c.lingerUntil
	}
}

func (l *lingering) itemRemoved(it *item) {
	if it.call.isUrgent() {
		l.urgentItems--
	}
}

func (l *lingering) queueEmptied() { l.deadline = time.Time{} }

// left returns the time until a queue with that many items is due.
func (l *lingering) left(items int) time.Duration {
	if l.urgentItems > 0 || items >= maxLingering {
		return 0
	}
	return time.Until(l.deadline)
}
