package eventlog

import (
	"cmp"
	"math"

	"github.com/leasenode/leasenode/lease"
)

// position is a position among all events: directly after the event number order of the log
// entry at index.
type position struct {
	index uint64
	order uint32
}

// endOf returns the position after all events of the log entry at index.
func endOf(index uint64) position { return position{index, math.MaxUint32} }

func (p position) compare(q position) int {
	return cmp.Or(cmp.Compare(p.index, q.index), cmp.Compare(p.order, q.order))
}

func (p position) before(q position) bool { return p.compare(q) < 0 }

// group has events of one log entry and one class. It is immutable once it is in a ring.
type group struct {
	index  uint64
	now    lease.Instant
	wall   uint64
	events []event // not empty; ascending by order
	text   string  // of all events
}

func (g *group) last() position { return position{g.index, g.events[len(g.events)-1].order} }

func (g *group) bytes() int {
	n := groupBytes
	for i := range g.events {
		n += g.events[i].bytes()
	}
	return n
}

const groupBytes = 64

// ring keeps the most recent events of one class. It is not safe for concurrent use.
type ring struct {
	maxEvents, maxBytes int

	groups []*group
	first  int // in groups: those before it are evicted
	events int
	bytes  int
	// evicted is the position up to which events are missing.
	evicted position
}

// add appends g and evicts the oldest groups over the limits, but never g.
func (r *ring) add(g *group) {
	r.groups = append(r.groups, g)
	r.events += len(g.events)
	r.bytes += g.bytes()
	for (r.events > r.maxEvents || r.bytes > r.maxBytes) && len(r.groups)-r.first > 1 {
		oldest := r.groups[r.first]
		r.groups[r.first] = nil
		r.first++
		r.events -= len(oldest.events)
		r.bytes -= oldest.bytes()
		r.evicted = oldest.last()
	}
	if r.first > 64 && r.first > len(r.groups)/2 {
		n := copy(r.groups, r.groups[r.first:])
		clear(r.groups[n:])
		r.groups = r.groups[:n]
		r.first = 0
	}
}

// clear evicts all events and counts those up to the end of index as missing.
func (r *ring) clear(index uint64) {
	r.groups, r.first, r.events, r.bytes, r.evicted = nil, 0, 0, 0, endOf(index)
}
