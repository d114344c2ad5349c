package fsm

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/fsm/query"
	"github.com/leasenode/leasenode/lease"
)

// extendHistory returns a copy of history with o appended. Beyond HistoryRenewals it drops
// the oldest renewal, beyond HistoryGrants the oldest grant with all operations of its
// epoch.
func extendHistory(history []operation, o operation, s Settings) []operation {
	grown := append(make([]operation, 0, len(history)+1), history...)
	grown = append(grown, o)
	if o.op == lease.OpAcquire {
		for countGrants(grown) > s.HistoryGrants { // only the first can be another grant
			grown = grown[indexOf(grown[1:], lease.OpAcquire)+1:]
		}
	}
	if o.op == lease.OpRenew {
		for countOf(grown, lease.OpRenew) > s.HistoryRenewals {
			oldest := indexOf(grown, lease.OpRenew)
			grown = append(grown[:oldest], grown[oldest+1:]...)
		}
	}
	return grown
}

// isKnownRequest reports whether the history has a grant to owner for requestID.
func (s *stored) isKnownRequest(owner, requestID string) bool {
	for _, o := range s.history {
		if o.op == lease.OpAcquire && o.owner == owner && o.requestID == requestID {
			return true
		}
	}
	return false
}

// ttl returns the TTL of a held lease: the time that it had left after its latest acquire or
// renewal, which the history always keeps.
func (s *stored) ttl() time.Duration {
	for _, o := range slices.Backward(s.history) {
		if o.op == lease.OpAcquire || o.op == lease.OpRenew {
			return s.record.LeaseUntil.Sub(o.at)
		}
	}
	return 0
}

// at returns the operation at position, if the history still has it.
func (s *stored) at(position query.OpPosition) (operation, bool) {
	for _, o := range s.history {
		if o.position == position {
			return o, true
		}
	}
	return operation{}, false
}

// entryOf returns o as a history entry of key.
func (o operation) entryOf(key string) lease.HistoryEntry {
	return lease.HistoryEntry{Index: o.position.Index, Op: o.op, Key: key, Owner: o.owner, Epoch: o.epoch, By: o.by, At: o.at, Wall: wallTime(o.wall)}
}

// countGrants returns the number of epochs that history has.
func countGrants(history []operation) uint64 {
	var n uint64
	for _, o := range history {
		if o.grants() {
			n++
		}
	}
	return n
}

func countOf(history []operation, op lease.Op) uint64 {
	var n uint64
	for _, o := range history {
		if o.op == op {
			n++
		}
	}
	return n
}

// indexOf returns the index of the first op in history, or -1.
func indexOf(history []operation, op lease.Op) int {
	for i, o := range history {
		if o.op == op {
			return i
		}
	}
	return -1
}
