package eventlog

import "sort"

// The event log keeps its events in two rings: one for renewals, and one for all other ("lifecycle") events. A ring is
// a list of groups, and a group is a list of events from one Raft log entry. Events are ordered by their position: the
// index of their entry, and then their number ("order") within it.

// cursor reads the events of both rings, merged in that order. It is valid until a ring changes.
type cursor [2]ringCursor

// next returns the next event and its group. It reports false at the end.
func (c *cursor) next() (*group, *event, bool) {
	earliest := &c[lifecycle]
	if c[renewals].precedes(earliest) {
		earliest = &c[renewals]
	}
	g, e, ok := earliest.event()
	if ok {
		earliest.advance()
	}
	return g, e, ok
}

// ringCursor is at an event of one ring, or at its end. The zero value is at the end.
type ringCursor struct {
	groups []*group // those that still have unread events
	next   int      // the next event of groups[0]
}

// after returns a cursor at the first event after p.
func (r *ring) after(p position) ringCursor {
	kept := r.groups[r.first:] // without the evicted groups
	// Find the first group that ends after p.
	first := sort.Search(len(kept), func(i int) bool { return p.before(kept[i].last()) })
	c := ringCursor{groups: kept[first:]}

	// p may lie within the first group.
	if len(c.groups) > 0 && c.groups[0].index == p.index {
		events := c.groups[0].events
		c.next = sort.Search(len(events), func(i int) bool { return events[i].order > p.order })
	}
	return c
}

// event returns the event at c and its group. It reports false at the end.
func (c *ringCursor) event() (g *group, e *event, ok bool) {
	if len(c.groups) == 0 {
		return nil, nil, false
	}
	g = c.groups[0]
	return g, &g.events[c.next], true
}

// precedes reports whether c has an event that comes before all remaining events of other.
func (c *ringCursor) precedes(other *ringCursor) bool {
	g, e, ok := c.event()
	if !ok {
		return false
	}
	otherGroup, otherEvent, ok := other.event()
	if !ok {
		return true
	}
	return position{g.index, e.order}.before(position{otherGroup.index, otherEvent.order})
}

func (c *ringCursor) advance() {
	c.next++
	if c.next == len(c.groups[0].events) {
		c.groups = c.groups[1:]
		c.next = 0
	}
}
