package raftnet

import "slices"

// This file keeps a busy client from starving the others in the leader's queue of proposals. Each client's mutations
// ("items") wait in a lane of their own, and the lanes take turns at filling the next log entry.

const (
	// A turn ends when its items have cost turnCost, and an item costs its size in bytes plus itemCost. So a turn has
	// at most 16 small items, or a single item of 4 KiB.
	turnCost = 4 << 10
	itemCost = 256
)

// laneName identifies a lane.
type laneName struct {
	priority priority
	flow     string // identifies the client
	// session gives a client's operations on sessions a separate lane. Otherwise a session's renewal, on which all its
	// leases depend, could wait behind thousands of renewals of single leases.
	session bool
}

// lane holds the waiting items of one client with one priority.
type lane struct {
	name  laneName
	items []*item
	bytes int
	spent int // the cost of the items that it has added in its current turn
}

// hasTurnLeft reports whether l can add another item in its current turn.
func (l *lane) hasTurnLeft() bool { return len(l.items) > 0 && l.spent < turnCost }

func (l *lane) charge(it *item) { l.spent += len(it.body) + itemCost }

func (l *lane) pop() *item {
	it := l.items[0]
	l.items[0] = nil
	l.items = l.items[1:]
	l.bytes -= len(it.body)
	return it
}

// roundRobin holds the lanes that have items. Those of one priority take turns of equal cost, so that a busy client
// cannot starve the others. This is deficit round robin.
type roundRobin struct {
	byName map[laneName]*lane
	turns  [priorities][]*lane // the first lane has the current turn
}

// lane returns the named lane. A new one takes part only once it gets items.
func (r *roundRobin) lane(name laneName) *lane {
	if l := r.byName[name]; l != nil {
		return l
	}
	return &lane{name: name}
}

// push appends items to l.
func (r *roundRobin) push(l *lane, items []item) {
	if len(l.items) == 0 {
		r.byName[l.name] = l
		r.turns[l.name.priority] = append(r.turns[l.name.priority], l)
	}
	l.items = slices.Grow(l.items, len(items))
	for i := range items {
		l.items = append(l.items, &items[i])
		l.bytes += len(items[i].body)
	}
}

func (r *roundRobin) hasItems(p priority) bool { return len(r.turns[p]) > 0 }

// current returns the lane whose turn it is.
func (r *roundRobin) current(p priority) *lane { return r.turns[p][0] }

// endTurn moves the current lane to the back, or removes it if it is empty.
func (r *roundRobin) endTurn(p priority) {
	l := r.current(p)
	r.turns[p][0] = nil
	r.turns[p] = r.turns[p][1:]
	l.spent -= turnCost // what it has overspent shortens its next turn
	if len(l.items) > 0 {
		r.turns[p] = append(r.turns[p], l)
	} else {
		delete(r.byName, l.name)
	}
}
