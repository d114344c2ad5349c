package eventlog

import "slices"

// cursor reads the events of both rings in log order. It is valid until a ring changes.
type cursor [2]ringCursor

// next returns the next event and its group. It reports false at the end.
func (c *cursor) next() (*group, *event, bool) {
	g, e, ok := c[lifecycle].event()
	renewedGroup, renewed, also := c[renewals].event()
	class := lifecycle
	if also && (!ok || position{renewedGroup.index, renewed.order}.before(position{g.index, e.order})) {
		class = renewals
		g = renewedGroup
		e = renewed
		ok = true
	}
	if ok {
		c[class].advance()
	}
	return g, e, ok
}

// ringCursor is at an event of one ring, or at its end. The zero value is at the end.
type ringCursor struct {
	groups []*group
	next   int // in the first of groups
}

// after returns a cursor at the first event after p.
func (r *ring) after(p position) ringCursor {
	kept := r.groups[r.first:]
	i, _ := slices.BinarySearchFunc(kept, p, func(g *group, p position) int {
		if p.before(g.last()) {
			return 1
		}
		return -1
	})
	c := ringCursor{groups: kept[i:]}
	if len(c.groups) > 0 && c.groups[0].index == p.index {
		events := c.groups[0].events
		c.next, _ = slices.BinarySearchFunc(events, p.order, func(e event, order uint32) int {
			if e.order > order {
				return 1
			}
			return -1
		})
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

func (c *ringCursor) advance() {
	c.next++
	if c.next == len(c.groups[0].events) {
		c.groups = c.groups[1:]
		c.next = 0
	}
}
