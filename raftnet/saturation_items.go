package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// The leader rejects new leases when renewals keep it so busy that the existing leases are at risk. [renewalLoad], in
// saturation.go, estimates that load from each applied log entry. This file supplies its inputs: which of the entry's
// mutations ("items") are renewals, whether they will repeat, and how late they were.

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

// loadKindOf classifies m. It is nil for a tick, an item that only advances the cluster clock.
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
	case m.Op == lease.OpRenew && hasAttached(m, outcome):
		return loadAttachment
	case m.Op == lease.OpRenew, m.Op == lease.OpOpenSession, m.Op == lease.OpRenewSession:
		return loadRecurring
	default:
		return loadNone
	}
}

// hasAttached reports whether the renewal m has asked to attach its lease to a session, and has succeeded.
func hasAttached(m *lease.Mutation, outcome lease.Outcome) bool {
	return m.Session != 0 && outcome.Result.Record.Session == m.Session
}

// renewalGroup identifies the renewals in an entry that have the same kind and the same [call], which is one caller's
// request. They arrived together, so they are equally late.
type renewalGroup struct {
	*call
	kind loadKind
}

// countRenewals returns the number of renewals in each group, without those of kind loadNone. It also returns the cost
// of all items, in units of one renewal: 10 renewals and 2 acquires cost 10 + 2×otherCost.
//
// The function is small enough to be inlined, which keeps the map off the heap.
func countRenewals(items []*item) (groups map[renewalGroup]int, cost int) {
	groups = map[renewalGroup]int{}
	for _, it := range items {
		switch {
		case it.call.ttl == 0: // not a renewal
			cost += otherCost
		case it.load == loadNone: // a renewal that takes time, but will not repeat
			cost++
		default:
			groups[renewalGroup{call: it.call, kind: it.load}]++
			cost++
		}
	}
	return groups, cost
}

const (
	// A renewal normally takes up to normalCommits times as long as one commit. Any further time is its delay.
	normalCommits = 4
	// The tolerated delay is 1/lateShare of the TTL, but at least minLate.
	lateShare = 20
	minLate   = 100 * time.Millisecond
)

// lateness returns the delay of the renewals, as a multiple of the tolerated delay. It is negative if they were faster
// than normal. now is when their entry was applied, and commit is the commit latency.
//
// For example, with a TTL of 10 s, a commit of 5 ms and a latency of 270 ms:
//
//	delay      270 ms - 4 × 5 ms = 250 ms
//	tolerated  10 s / 20         = 500 ms
//	lateness   250 ms / 500 ms   = 0.5
func (g renewalGroup) lateness(now time.Time, commit time.Duration) float64 {
	delay := g.latency(now, commit) - normalCommits*commit
	tolerated := max(g.ttl/lateShare, minLate)
	return float64(delay) / float64(tolerated)
}

// latency returns how long the call has taken, without the time for which the leader has held it back on purpose.
//
// The leader holds some calls back until c.lingerUntil, so that they can share a log entry with others. That must not
// look like overload, so the latency counts only from lingerUntil. If the call got into an entry before then, its
// latency is just the duration of the commit.
func (c *call) latency(now time.Time, commit time.Duration) time.Duration {
	total := now.Sub(c.arrived)
	if c.lingerUntil.IsZero() {
		return total
	}
	afterLingering := max(now.Sub(c.lingerUntil), commit)
	return min(total, afterLingering)
}
