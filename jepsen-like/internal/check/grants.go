package check

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file has the predicates that classify an operation, and [grants], the index by which the checkers find
// out whether any operation can explain what they observe.

// hasFreshRecord reports whether op returned a record that must be up to date. Only a stale read may return an old one.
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

// isAckedChange reports whether op is an acknowledged change.
func isAckedChange(op history.Op) bool {
	return op.Outcome == history.OK && op.Changed && !isRead(op)
}

// indeterminate reports whether op may have had an unacknowledged effect.
func indeterminate(op history.Op) bool {
	if isRead(op) {
		return false
	}
	switch op.Outcome {
	// These outcomes mean that nothing was applied.
	case history.Unavailable, history.Invalid, history.Exhausted, history.InUse:
		return false
	default:
		// Even with a response, another attempt may have taken effect. Attempts is 0 if their number is
		// unknown.
		return op.Outcome == history.Unknown || op.Attempts != 1
	}
}

// grants is what is known of the grants of one key. A grant is one lease, identified by its epoch.
type grants struct {
	// unrecorded is set if the key's acquires, renewals and releases are missing from the history. That is so for keys
	// that are used through the holder library, whose requests the harness does not record.
	unrecorded   bool
	highestEpoch uint64            // the highest observed epoch
	owner        map[uint64]string // as first observed
	// granted holds the first acknowledged grant of each epoch.
	granted map[uint64]history.Op
	// indeterminateAcquires holds the acquires that may have been granted without acknowledgment.
	indeterminateAcquires []history.Op
	// These have, by epoch, the operations that took effect or may have. releases includes immediate evictions,
	// which also end a lease.
	releases, forgets, renewals, evictions map[uint64][]history.Op
	retirements                            retirements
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

	for _, e := range s.stored[key] {
		g.observe(e.Epoch, e.Owner)
		if e.Op == lease.OpRetire {
			g.retirements.storedEpochs = append(g.retirements.storedEpochs, e.Epoch)
		}
	}
	for _, r := range s.run.Records {
		if r.Key == key {
			g.observe(r.Epoch, r.Owner)
		}
	}
	return g
}

// addOp notes the owner in op's response, and files op by its kind if it may have changed the key.
func (g *grants) addOp(op history.Op) {
	if hasFreshRecord(op) {
		g.observe(op.Record.Epoch, op.Record.Owner)
	}
	if !isAckedChange(op) && !indeterminate(op) {
		return
	}

	switch op.Kind {
	case history.Acquire:
		if _, known := g.granted[op.Record.Epoch]; isAckedChange(op) && !known {
			g.granted[op.Record.Epoch] = op
		}
		if indeterminate(op) {
			g.indeterminateAcquires = append(g.indeterminateAcquires, op)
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
		g.retirements.requests = append(g.retirements.requests, op)
	case history.Forget:
		g.forgets[op.Epoch] = append(g.forgets[op.Epoch], op)
	}
}

// observe records the first observed owner of epoch.
func (g *grants) observe(epoch uint64, owner string) {
	if epoch == 0 {
		return
	}
	g.highestEpoch = max(g.highestEpoch, epoch)
	if _, known := g.owner[epoch]; !known {
		g.owner[epoch] = owner
	}
}

// anyOwner makes [grants.mayBeGranted] accept a grant to anyone.
const anyOwner = ""

// mayBeGranted reports whether an acknowledged or indeterminate acquire can have given epoch to owner.
func (g *grants) mayBeGranted(epoch uint64, owner string) bool {
	if g.unrecorded {
		// There are no acquires to compare with. So reject only an epoch above the highest observed, and nothing if
		// none was observed.
		return g.highestEpoch == 0 || epoch <= g.highestEpoch
	}
	if op, known := g.granted[epoch]; known {
		return owner == anyOwner || op.Record.Owner == owner
	}
	for _, op := range g.indeterminateAcquires {
		if owner == anyOwner || op.Owner == owner {
			return true
		}
	}
	return false
}

// evictedImmediately reports whether an immediate eviction of epoch was requested by the given time. Such an eviction
// frees the key before its holder knows, so an overlap with the next holder is no violation.
func (g *grants) evictedImmediately(epoch uint64, by time.Duration) bool {
	return slices.ContainsFunc(g.evictions[epoch], func(op history.Op) bool {
		return op.Kind == history.EvictNow && op.Call <= by
	})
}

// allExpiriesKnown reports whether the grant of epoch and all its renewals and releases have responses. If so, those
// responses show every expiry that the lease ever had.
func (g *grants) allExpiriesKnown(epoch uint64) bool {
	_, acknowledged := g.granted[epoch]
	return acknowledged &&
		!slices.ContainsFunc(g.renewals[epoch], indeterminate) &&
		!slices.ContainsFunc(g.releases[epoch], indeterminate)
}

// finalRecords returns the final records by key.
func (s *subject) finalRecords() map[string]lease.Record {
	records := map[string]lease.Record{}
	for _, r := range s.run.Records {
		records[r.Key] = r
	}
	return records
}
