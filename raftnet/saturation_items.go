package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file classifies the items of an applied log entry, for [renewalLoad].

// loadKind is what an applied item says about future load.
type loadKind uint8

const (
	// loadNone is work that ends whether or not leases are admitted: a release, an eviction, or the
	// renewal of something lost.
	loadNone loadKind = iota
	// loadAcquire may add a lease.
	loadAcquire
	// loadAttachment is a renewal after which a session extends the lease.
	loadAttachment
	// loadRecurring repeats as long as its session or standalone lease is held.
	loadRecurring
)

// loadKindOf classifies m, which may be nil. Only the outcome shows whether a renewal has attached.
func loadKindOf(m *lease.Mutation, outcome lease.Outcome) loadKind {
	if outcome.Err != nil {
		if code := lease.CodeOf(outcome.Err); code == lease.CodeLost || code == lease.CodeSessionLost {
			return loadNone
		}
	}

	switch {
	case m == nil:
		return loadNone
	case m.Op == lease.OpAcquire:
		return loadAcquire
	case m.Op == lease.OpRenew && m.Session != 0 && outcome.Result.Record.Session == m.Session:
		return loadAttachment
	case m.Op == lease.OpRenew, m.Op == lease.OpOpenSession, m.Op == lease.OpRenewSession:
		return loadRecurring
	default:
		return loadNone
	}
}

// renewalGroup identifies the renewals in an entry that have the same call and the same kind.
type renewalGroup struct {
	*call
	kind loadKind
}

// countRenewals counts the renewals among items in groups. It returns the cost of all items, in renewals.
func countRenewals(items []*item, groups map[renewalGroup]int) (cost int) {
	for _, it := range items {
		switch {
		case it.call.ttl == 0: // not a renewal
			cost += otherCost
		case it.load == loadNone:
			cost++
		default:
			groups[renewalGroup{it.call, it.load}]++
			cost++
		}
	}
	return cost
}

// lateness returns the delay of the renewals as a multiple of the delay from which they count as late. It is
// negative if they took less than normalCommits commits.
//
// For example, with a TTL of 10 s and commits of 5 ms, a latency of 20 ms is normal, and 500 ms more are
// tolerated. A renewal that took 270 ms has a lateness of 0.5.
func (g renewalGroup) lateness(now time.Time, commit time.Duration) float64 {
	delay := g.latency(now, commit) - normalCommits*commit
	tolerated := max(g.ttl/lateShare, minLate)
	return float64(delay) / float64(tolerated)
}
