package check

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file works out from watch events how long each grant lasted. The responses to holders are not recorded,
// so this is how [localViews] learns the expiry that a holder may rely on.
//
// In an event, At is the cluster time of the change, LeaseUntil is the expiry after it, and When is the harness
// time at which the watcher received it.

// grantID identifies a grant.
type grantID struct {
	key   string
	epoch uint64
}

// watchedGrant summarizes the watch events of a grant.
type watchedGrant struct {
	// endedBy is the harness time at which a watcher first saw the grant end, or 0.
	endedBy time.Duration
	// extendedAt is the cluster time of the last acquire or renewal that extended the lease. expiry is the
	// latest that the lease ever had, even if a release ended it earlier.
	extendedAt, expiry lease.Instant
	// fullyObserved is set if one watcher received all of the grant's events, and no session may still extend it.
	fullyObserved bool
}

// extendBySession updates the expiry of a lease that is attached to a session. The argument renewal is the event
// that attached it. A session extends its leases without events, so only the lease's next event shows how far it
// got.
//
// A release or an immediate eviction overwrites that expiry. To avoid a false violation, assume then that the
// session was renewed just before. With a TTL of 3 s and a release at 50 s, the holder may have been promised 53 s.
func (grant *watchedGrant) extendBySession(renewal, next history.Watched) {
	expiry := next.LeaseUntil
	evictedImmediately := next.Event == lease.Evicted.String() && expiry <= next.At
	if next.Event == lease.Released.String() || evictedImmediately {
		ttl := renewal.LeaseUntil.Sub(renewal.At)
		expiry = next.At.Add(ttl)
	}
	grant.expiry = max(grant.expiry, expiry)
}

// markEnded records that the grant had ended when a watcher received w.
func (grant *watchedGrant) markEnded(w history.Watched) {
	if grant.endedBy == 0 || w.When < grant.endedBy {
		grant.endedBy = w.When
	}
}

// addEvent updates the summary with one of the grant's events. It reports whether the event
// completes the grant, so that its expiry cannot change anymore.
func (grant *watchedGrant) addEvent(w history.Watched) (final bool) {
	expiresLater := w.LeaseUntil > w.At
	switch w.Event {
	case lease.Evicted.String():
		if expiresLater {
			return false // a graceful eviction leaves the expiry unchanged
		}
		grant.markEnded(w)
		return true
	case lease.Retired.String():
		grant.markEnded(w)
		return false
	case lease.Released.String(), lease.Expired.String():
		grant.markEnded(w)
		// A release can ask to keep the key taken for a while. More events can follow in that time.
		return !expiresLater
	case lease.Forgotten.String():
		return false // the expiry is unchanged
	default: // an acquire or a renewal
		if w.LeaseUntil > grant.expiry {
			grant.extendedAt = w.At
			grant.expiry = w.LeaseUntil
		}
		return false
	}
}

// watchedGrants summarizes every grant of which any watcher received an event.
func watchedGrants(s *subject, progress clockProgress) map[grantID]*watchedGrant {
	all := map[grantID]*watchedGrant{}
	for _, segment := range s.segments() {
		segment.summarizeGrants(all, progress)
	}
	return all
}

// summarizeGrants adds the events of s, an uninterrupted part of one watcher's stream, to the map of summaries.
func (s *segment) summarizeGrants(all map[grantID]*watchedGrant, progress clockProgress) {
	sawAcquire := map[grantID]bool{}          // grants that this watcher saw from the start
	attached := map[grantID]history.Watched{} // the last renewal of each lease that is attached to a session
	for _, w := range s.events {
		id := grantID{w.Key, w.Epoch}
		if all[id] == nil {
			all[id] = &watchedGrant{}
		}
		grant := all[id]

		if renewal, ok := attached[id]; ok {
			grant.extendBySession(renewal, w)
			delete(attached, id)
		}
		if w.Session != 0 && w.Event == lease.Renewed.String() {
			attached[id] = w
		}

		if w.Event == lease.Acquired.String() {
			sawAcquire[id] = true
			if previous := all[grantID{w.Key, w.Epoch - 1}]; previous != nil {
				previous.markEnded(w)
			}
		}
		final := grant.addEvent(w)
		if final && s.seesRenewals && sawAcquire[id] {
			grant.fullyObserved = true
		}
	}

	// A watcher that reached the end of the run also has all events of the grants that are still held. But the
	// expiry of those that are attached to a session remains unknown.
	caughtUp := s.seesRenewals && s.untilIndex >= progress.lastStoredIndex
	for id := range sawAcquire {
		if caughtUp && attached[id].Session == 0 {
			all[id].fullyObserved = true
		}
	}
}
