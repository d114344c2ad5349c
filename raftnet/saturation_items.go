package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file classifies the items of an applied log entry. [renewalLoad] uses that to estimate how busy renewals
// keep the leader, and thus whether it can admit more leases.

// loadKind is what an applied item says about future load.
type loadKind uint8

const (
	// loadNone says nothing about future load. Examples are a release, an eviction, and the failed renewal of a
	// lease or session that is lost.
	loadNone loadKind = iota
	// loadAcquire may add a lease.
	loadAcquire
	// loadAttachment is a renewal that hands its lease to a session. The lease needs no more renewals of its own.
	loadAttachment
	// loadRecurring repeats as long as its session or standalone lease is held.
	loadRecurring
)

// loadKindOf classifies m, which is nil for a tick. A renewal that names a session asks to be attached to it,
// and the record in the outcome shows whether that has happened.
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

// countRenewals returns the number of renewals among items, by group. It also returns the cost of all items, where
// a renewal costs 1 and any other item otherCost. The function is small enough to be inlined, which keeps the map off
// the heap.
func countRenewals(items []*item) (groups map[renewalGroup]int, cost int) {
	groups = map[renewalGroup]int{}
	for _, it := range items {
		switch {
		case it.call.ttl == 0: // not a renewal
			cost += otherCost
		case it.load == loadNone: // takes time, but will not recur
			cost++
		default:
			groups[renewalGroup{it.call, it.load}]++
			cost++
		}
	}
	return groups, cost
}

const (
	// A renewal normally takes up to normalCommits commits. Any further time is its delay.
	normalCommits = 4
	// The tolerated delay is 1/lateShare of the TTL, but at least minLate.
	lateShare = 20
	minLate   = 100 * time.Millisecond
)

// lateness returns the delay of the renewals as a multiple of the tolerated delay. It is
// negative if they took less than normalCommits commits.
//
// For example, with a TTL of 10 s and commits of 5 ms, a latency of 20 ms is normal, and 500 ms more are
// tolerated. A renewal that took 270 ms has a lateness of 0.5.
func (g renewalGroup) lateness(now time.Time, commit time.Duration) float64 {
	delay := g.latency(now, commit) - normalCommits*commit
	tolerated := max(g.ttl/lateShare, minLate)
	return float64(delay) / float64(tolerated)
}

// latency returns how long the call has taken. now is when its entry was applied, and commit is how long that entry
// took to commit.
//
// A call may "linger": it waits until c.lingerUntil for other items with which to share an entry. This delay is
// deliberate, and must not look like overload, so the latency counts only from lingerUntil. If the call got into an
// entry before then, its latency is just the duration of the commit.
func (c *call) latency(now time.Time, commit time.Duration) time.Duration {
	total := now.Sub(c.arrived)
	if c.lingerUntil.IsZero() {
		return total
	}
	afterLingering := max(now.Sub(c.lingerUntil), commit)
	return min(total, afterLingering)
}
