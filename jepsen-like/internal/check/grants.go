package check

import (
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// hasFreshRecord reports whether op returned a linearizable record, in a result or a rejection.
func hasFreshRecord(op history.Op) bool {
	return op.Kind != history.GetStale && hasRecord(op)
}

// hasRecord reports whether op returned a record.
func hasRecord(op history.Op) bool {
	return op.Outcome == history.OK || isRejection(op)
}

// isRejection reports whether op was rejected because of the key's record, which it then returned.
func isRejection(op history.Op) bool {
	return op.Outcome == history.Held || op.Outcome == history.Lost
}

func isRead(op history.Op) bool {
	return op.Kind == history.Get || op.Kind == history.GetStale
}

// changed reports whether op is an acknowledged change.
func changed(op history.Op) bool {
	return op.Outcome == history.OK && op.Changed && !isRead(op)
}

// indeterminate reports whether op may have had an unacknowledged effect.
func indeterminate(op history.Op) bool {
	if isRead(op) {
		return false
	}
	switch op.Outcome {
	case history.Unavailable, history.Invalid, history.Exhausted, history.InUse:
		return false
	default:
		return op.Outcome == history.Unknown || op.Attempts != 1
	}
}

// grants is what is known of the grants of a key.
type grants struct {
	// unrecorded is set if the owners' operations are not in the history.
	unrecorded bool
	latest     uint64            // the highest observed epoch
	owner      map[uint64]string // as first observed
	// granted holds the first acknowledged grant of each epoch.
	granted map[uint64]history.Op
	// open holds the acquires that may have been granted without acknowledgment.
	open []history.Op
	// The operations that may have affected each epoch. releases includes immediate evictions.
	releases, forgets, renewals, evictions map[uint64][]history.Op
	// retires may have retired the key. retiredAt holds the retired epochs in the stored history.
	retires   []history.Op
	retiredAt []uint64
}

// gatherGrants collects what the operations, the stored history and the final records show of a key.
func gatherGrants(s *subject, key string) *grants {
	g := &grants{
		owner:      map[uint64]string{},
		granted:    map[uint64]history.Op{},
		unrecorded: !s.fullyRecorded(key),
		evictions:  map[uint64][]history.Op{},
		releases:   map[uint64][]history.Op{},
		forgets:    map[uint64][]history.Op{},
		renewals:   map[uint64][]history.Op{},
	}
	for _, op := range s.ops[key] {
		g.addOp(op)
	}

	g.addRetirements(s, key)
	for _, e := range s.stored[key] {
		g.show(e.Epoch, e.Owner)
	}
	for _, r := range s.run.Records {
		if r.Key == key {
			g.show(r.Epoch, r.Owner)
		}
	}
	return g
}

func (g *grants) addOp(op history.Op) {
	if hasFreshRecord(op) {
		g.show(op.Record.Epoch, op.Record.Owner)
	}
	if !changed(op) && !indeterminate(op) {
		return
	}

	switch op.Kind {
	case history.Acquire:
		if _, known := g.granted[op.Record.Epoch]; changed(op) && !known {
			g.granted[op.Record.Epoch] = op
		}
		if indeterminate(op) {
			g.open = append(g.open, op)
		}
	case history.Renew:
		g.renewals[op.Epoch] = append(g.renewals[op.Epoch], op)
	case history.Release:
		g.releases[op.Epoch] = append(g.releases[op.Epoch], op)
	case history.Evict:
		g.evictions[op.Epoch] = append(g.evictions[op.Epoch], op)
	case history.EvictNow:
		g.evictions[op.Epoch] = append(g.evictions[op.Epoch], op)
		g.releases[op.Epoch] = append(g.releases[op.Epoch], op)
	case history.Retire, history.RetireWithFloor:
		g.retires = append(g.retires, op)
	case history.Forget:
		g.forgets[op.Epoch] = append(g.forgets[op.Epoch], op)
	}
}

// show records the first observed owner of epoch.
func (g *grants) show(epoch uint64, owner string) {
	if epoch == 0 {
		return
	}
	g.latest = max(g.latest, epoch)
	if _, known := g.owner[epoch]; !known {
		g.owner[epoch] = owner
	}
}

// possible reports whether an acknowledged or indeterminate acquire accounts for epoch. A non-empty
// owner must match. For an unrecorded key, any epoch up to the latest is possible.
func (g *grants) possible(epoch uint64, owner string) bool {
	if g.unrecorded {
		return g.latest == 0 || epoch <= g.latest
	}
	if op, known := g.granted[epoch]; known {
		return owner == "" || op.Record.Owner == owner
	}
	for _, op := range g.open {
		if owner == "" || op.Owner == owner {
			return true
		}
	}
	return false
}

// recordsOf returns the final records by key.
func (s *subject) recordsOf() map[string]lease.Record {
	records := map[string]lease.Record{}
	for _, r := range s.run.Records {
		records[r.Key] = r
	}
	return records
}
