package node

import (
	"sync/atomic"

	"github.com/leasenode/leasenode/lease"
)

// A node is "stalled" if it is behind its peers, and applies nothing, for stallRounds checks ("rounds") in a row.
// Counting rounds instead of time gives a process that was paused a chance to catch up.
const stallRounds = 5

// A node is "lagging" if it is far behind where its peers were lagRounds rounds ago. Their current position would be
// too strict a measure: under heavy load, even a node that is a moment late is thousands of entries behind.
const lagRounds = 10

// progress detects whether this node keeps up with the log. monitorLoop calls check once per "round", by default
// every second. stalled and lagging are safe for concurrent use.
type progress struct {
	applied   func() uint64 // returns the index of the last log entry that this node has applied
	committed commitWindow
	stall     stallDetector
	// lagging is set while the node is far behind where the others were lagRounds ago, even if it makes progress.
	lagging atomic.Bool
}

// check runs one round. furthest is the highest index that a peer has applied.
func (p *progress) check(furthest uint64) {
	applied := p.applied()
	p.stall.advanceTo(applied)
	p.lagging.Store(lease.Lagging(applied, p.committed.oldest()))
	p.committed.push(furthest)
	if applied < p.committed.newest() { // one entry is enough, since it can be a change of owner
		p.stall.countRoundBehind()
	}
}

// stalled reports whether the node is behind and applies nothing. A stall ends as soon as the node applies an
// entry, without waiting for the next round.
func (p *progress) stalled() bool {
	index, ok := p.stall.stalledIndex()
	return ok && index == p.applied()
}

// commitWindow has the highest index known to be committed in each recent round, oldest first.
type commitWindow [lagRounds]uint64

func (w *commitWindow) oldest() uint64 { return w[0] }
func (w *commitWindow) newest() uint64 { return w[lagRounds-1] }

// push adds a round, and drops the oldest.
func (w *commitWindow) push(index uint64) {
	// A committed entry stays committed, even if the peer that reported it no longer responds.
	index = max(index, w.newest())
	copy(w[:], w[1:])
	w[lagRounds-1] = index
}

// stallDetector counts the rounds that find the node behind at the same applied index.
type stallDetector struct {
	applied      uint64
	roundsBehind int
	stalledAt    atomic.Pointer[uint64] // a copy of applied for other goroutines; nil unless the node has stalled
}

func (d *stallDetector) advanceTo(applied uint64) {
	if applied != d.applied {
		d.applied = applied
		d.roundsBehind = 0
		d.stalledAt.Store(nil)
	}
}

func (d *stallDetector) countRoundBehind() {
	d.roundsBehind++
	if d.roundsBehind == stallRounds {
		d.stalledAt.Store(new(d.applied))
	}
}

// stalledIndex returns the applied index at which the node has stalled, if it has.
func (d *stallDetector) stalledIndex() (index uint64, ok bool) {
	if at := d.stalledAt.Load(); at != nil {
		return *at, true
	}
	return 0, false
}
