package node

import (
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
)

// stallRounds is the number of consecutive checks that must find a node behind at the same index
// before it is stalled. Counting checks instead of time gives a process that was paused a chance to
// catch up.
const stallRounds = 5

// stallDetector detects that a node is behind and applies nothing. How far it is behind does not
// matter: a slow node is not stalled, and one missing entry can be a change of owner.
type stallDetector struct {
	applied func() uint64
	logger  hclog.Logger

	// index is the applied index at the last check, and rounds the number of checks that found the
	// node behind there. Only check uses them.
	index  uint64
	rounds int
	// stalledAt is the applied index at which the node has stalled, or nil.
	stalledAt atomic.Pointer[uint64]
}

// check runs one round. isBehind reports whether an entry after the given index is committed.
func (d *stallDetector) check(isBehind func(applied uint64) bool) {
	applied := d.applied()
	if applied != d.index {
		d.index, d.rounds = applied, 0
		if d.stalledAt.Swap(nil) != nil {
			d.logger.Info("this node is applying entries again", "applied_index", applied)
		}
	}
	// A committed entry stays committed, even if the peer that reported it no longer responds.
	if d.rounds == 0 && !isBehind(applied) {
		return
	}
	if d.rounds++; d.rounds == stallRounds {
		d.stalledAt.Store(&applied)
		d.logger.Warn("this node is stalled: it is not applying committed entries, so it is not ready and serves no watches", "applied_index", applied)
	}
}

// stalled reports whether the node is stalled. A stall ends with the next applied entry, without
// waiting for a check. It is safe for concurrent use.
func (d *stallDetector) stalled() bool {
	at := d.stalledAt.Load()
	return at != nil && *at == d.applied()
}
