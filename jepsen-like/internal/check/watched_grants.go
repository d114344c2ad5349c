package check

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// grantID identifies a grant.
type grantID struct {
	key   string
	epoch uint64
}

// watchedGrant summarizes the watch events of a grant.
type watchedGrant struct {
	// endedBy is when a watcher first saw the grant end, or 0.
	endedBy time.Duration
	// last is the time of the last acquire or renewal, and until is the resulting expiry.
	last, until lease.Instant
	// fullyObserved is set if one watcher received all of the grant's events, and no session may still extend it.
	fullyObserved bool
}

// extendBySession accounts for the session's renewals between a lease's own renewal and its next
// event. An event that shortens the lease hides their effect, which is at most one TTL.
func (grant *watchedGrant) extendBySession(renewal, next history.Watched) {
	until := next.LeaseUntil
	evictedImmediately := next.Event == lease.Evicted.String() && until <= next.At
	if next.Event == lease.Released.String() || evictedImmediately {
		until = next.At.Add(renewal.LeaseUntil.Sub(renewal.At))
	}
	grant.until = max(grant.until, until)
}

// endBy records that the grant had ended when a watcher received w.
func (grant *watchedGrant) endBy(w history.Watched) {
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
		grant.endBy(w)
		return true
	case lease.Retired.String():
		grant.endBy(w)
		return false
	case lease.Released.String(), lease.Expired.String():
		grant.endBy(w)
		return !expiresLater // an eviction or another release can follow a delayed release
	case lease.Forgotten.String():
		return false // the expiry is unchanged
	default:
		if w.LeaseUntil > grant.until {
			grant.last = w.At
			grant.until = w.LeaseUntil
		}
		return false
	}
}

// watchedGrants summarizes every grant of which any watcher received an event.
func watchedGrants(s *subject, p pace) map[grantID]*watchedGrant {
	all := map[grantID]*watchedGrant{}
	for _, segment := range gatherSegments(s, &checkResult{}) {
		segment.summarizeGrants(all, p)
	}
	return all
}

// summarizeGrants adds the segment's events to the summaries in all.
func (s *segment) summarizeGrants(all map[grantID]*watchedGrant, p pace) {
	begun := map[grantID]bool{}               // grants that this watcher saw from the start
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
			begun[id] = true
			if previous := all[grantID{w.Key, w.Epoch - 1}]; previous != nil {
				previous.endBy(w)
			}
		}
		final := grant.addEvent(w)
		if final && s.renewals && begun[id] {
			grant.fullyObserved = true
		}
	}

	// A watcher that reached the end of the run also has all events of the grants that are still held.
	caughtUp := s.renewals && s.until >= p.lastIndex
	for id := range begun {
		if caughtUp && attached[id].Session == 0 {
			all[id].fullyObserved = true
		}
	}
}
