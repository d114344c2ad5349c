package node

import (
	"sync/atomic"

	"github.com/leasenode/leasenode/internal/protocol"
)

// This file detects whether the node keeps up with the log. Once per "round", by default every second, monitorLoop
// compares the node's applied index with the highest among its peers. The node can fall behind in two ways:
//
//	stalled  It is behind, and has applied nothing, for stallRounds rounds in a row.
//	lagging  It may be applying entries, but is far behind where its peers were lagRounds rounds ago.

const (
	// A stall is counted in rounds instead of time, so that a process that was paused gets a chance to catch up.
	stallRounds = 5
	// The peers' current index would be too strict a measure of lag: under heavy load, even a node that is a moment
	// late is thousands of entries behind.
	lagRounds = 10
)

// progress is the state of that check. stalled and lagging are safe for concurrent use.
type progress struct {
	applied   func() uint64 // returns the index of the last log entry that this node has applied
	committed commitWindow
	stall     stallDetector
	lagging   atomic.Bool
}

// check runs one round. furthest is the highest index that a peer has applied.
func (p *progress) check(furthest uint64) {
	applied := p.applied()
	p.stall.advanceTo(applied)
	p.lagging.Store(protocol.Lagging(applied, p.committed.oldest()))
	p.committed.push(furthest)
	if applied < p.committed.newest() { // even one missing entry counts, since it can be a change of owner
		p.stall.countRoundBehind()
	}
}

// stalled reports whether the node is behind and applies nothing. A stall ends as soon as the node applies an
// entry, without waiting for the next round.
func (p *progress) stalled() bool {
	index, ok := p.stall.stalledIndex()
	return ok && index == p.applied()
}

// commitWindow has the highest index known to be committed in each recent round, oldest first. An index that a peer has
// applied is committed.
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
