package eventlog

import (
	"cmp"
	"math"

	"github.com/leasenode/leasenode/lease"
)

// position is a point in the sequence of all events. It lies directly after one event, which is identified
// by the index of its log entry and by its order within that entry.
type position struct {
	index uint64
	order uint32
}

// endOf returns the position after all events of the log entry at index.
func endOf(index uint64) position { return position{index, math.MaxUint32} }

func (p position) atEntryEnd() bool { return p == endOf(p.index) }

func (p position) compare(q position) int {
	return cmp.Or(cmp.Compare(p.index, q.index), cmp.Compare(p.order, q.order))
}

func (p position) before(q position) bool { return p.compare(q) < 0 }

// group holds events of one log entry and one class: renewals, or all others. It is immutable once it is in
// a ring.
type group struct {
	index  uint64        // of the log entry
	now    lease.Instant // the cluster clock at that entry
	wall   uint64        // the leader's wall time, in nanoseconds since 1970
	events []event       // not empty; ascending by order
	text   string        // the strings of all events, concatenated
}

func (g *group) last() position { return position{g.index, g.events[len(g.events)-1].order} }

func (g *group) bytes() int {
	n := groupBytes
	for i := range g.events {
		n += g.events[i].bytes()
	}
	return n
}

// groupBytes is the fixed size that is charged for a group, in addition to its events.
const groupBytes = 64

// ring keeps the most recent events of one class. It is not safe for concurrent use.
type ring struct {
	maxEvents, maxBytes int

	groups []*group
	first  int // groups[:first] are evicted, and nil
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

	// Reuse the slots of the evicted groups once they make up most of the slice.
	const minUnusedSlots = 64
	if r.first > minUnusedSlots && r.first > len(r.groups)/2 {
		n := copy(r.groups, r.groups[r.first:])
		clear(r.groups[n:])
		r.groups = r.groups[:n]
		r.first = 0
	}
}

// clear evicts all events and counts those up to the end of index as missing.
func (r *ring) clear(index uint64) {
	r.groups = nil
	r.first = 0
	r.events = 0
	r.bytes = 0
	r.evicted = endOf(index)
}
