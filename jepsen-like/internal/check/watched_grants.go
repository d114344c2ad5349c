package check

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file works out from watch events how long each grant lasted. [localViews] needs that to check that no holder
// relied on its lease for too long, because the responses to holders are not recorded.
//
// An event is a [history.Watched], and has three times. At, when it happened, and LeaseUntil, the lease's expiry after
// it, are on the cluster clock. When is on the harness's clock, and says when the watcher received it. For example:
//
//	Event     At    LeaseUntil  When  effect on the [watchedGrant]
//	acquired  50 s  53 s        7 s   extendedAt = 50 s, expiry = 53 s
//	renewed   51 s  54 s        8 s   extendedAt = 51 s, expiry = 54 s
//	released  52 s  52 s        9 s   endSeenAt = 9 s; expiry stays 54 s

// grantID identifies a grant.
type grantID struct {
	key   string
	epoch uint64
}

// watchedGrant summarizes the watch events of a grant.
type watchedGrant struct {
	// endSeenAt is the harness time at which a watcher first saw that the holder may no longer use the lease, or 0.
	endSeenAt time.Duration
	// extendedAt is the cluster time of the last acquire or renewal that extended the lease.
	extendedAt lease.Instant
	// expiry is the latest expiry that the lease ever had, even if a release ended the lease earlier.
	expiry lease.Instant
	// fullyObserved is set if one watcher received all of the grant's events, and no session may still extend it.
	fullyObserved bool
}

// extendBySession accounts for the time that a session has added to a lease, which causes no events. renewal is the
// event that attached the lease to the session, and next is the lease's following event.
func (grant *watchedGrant) extendBySession(renewal, next history.Watched) {
	expiry := next.LeaseUntil // includes the session's extensions
	if overwritesExpiry(next) {
		// Assume that the session was renewed just before. With a TTL of 3 s and a release at 50 s, the holder may
		// have been promised the lease until 53 s.
		ttl := renewal.LeaseUntil.Sub(renewal.At)
		expiry = next.At.Add(ttl)
	}
	grant.expiry = max(grant.expiry, expiry)
}

// overwritesExpiry reports whether w is a release or an immediate eviction, whose LeaseUntil no longer shows until when
// the lease had been extended.
func overwritesExpiry(w history.Watched) bool {
	evictedImmediately := w.Event == lease.Evicted.String() && freesKey(w)
	return w.Event == lease.Released.String() || evictedImmediately
}

func (grant *watchedGrant) endWasSeen() bool { return grant.endSeenAt > 0 }

// markEnded records that the grant had ended when a watcher received w.
func (grant *watchedGrant) markEnded(w history.Watched) {
	if grant.endSeenAt == 0 || w.When < grant.endSeenAt {
		grant.endSeenAt = w.When
	}
}

// addEvent updates the summary with one of the grant's events.
func (grant *watchedGrant) addEvent(w history.Watched) {
	switch w.Event {
	case lease.Released.String(), lease.Expired.String(), lease.Retired.String(): // retired: the record was deleted
		grant.markEnded(w)
	case lease.Evicted.String():
		if freesKey(w) { // a graceful eviction lets the owner continue until the expiry
			grant.markEnded(w)
		}
	case lease.Forgotten.String(): // it declares the key's data erased, and leaves the expiry unchanged
	default: // an acquire or a renewal
		if w.LeaseUntil > grant.expiry {
			grant.extendedAt = w.At
			grant.expiry = w.LeaseUntil
		}
	}
}

// watchedGrants summarizes every grant of which any watcher received an event.
func watchedGrants(s *subject, progress clockProgress) grantSummaries {
	all := grantSummaries{}
	for _, seg := range s.segments() {
		all.addSegment(seg, progress.lastStoredIndex)
	}
	return all
}

type grantSummaries map[grantID]*watchedGrant

// addSegment adds the events of seg, an uninterrupted part of one watcher's stream.
func (all grantSummaries) addSegment(seg *segment, lastStoredIndex uint64) {
	eventsSoFar := map[grantID][]history.Watched{}
	for _, w := range seg.events {
		id := grantID{w.Key, w.Epoch}
		all.addEvent(id, w, eventsSoFar[id])
		eventsSoFar[id] = append(eventsSoFar[id], w)
	}
	for id, events := range eventsSoFar {
		if seg.showsLastExpiry(events, lastStoredIndex) {
			all[id].fullyObserved = true
		}
	}
}

// addEvent adds the event w of the grant id. earlier has the grant's previous events in the same segment.
func (all grantSummaries) addEvent(id grantID, w history.Watched, earlier []history.Watched) {
	if all[id] == nil {
		all[id] = &watchedGrant{}
	}
	grant := all[id]
	if renewal, wasInSession := attachingRenewal(earlier); wasInSession {
		grant.extendBySession(renewal, w)
	}
	grant.addEvent(w)

	// An acquire also proves that the key's previous grant has ended.
	if previous := all[grantID{id.key, id.epoch - 1}]; previous != nil && isAcquireEvent(w) {
		previous.markEnded(w)
	}
}

// showsLastExpiry reports whether the segment shows every extension of one grant's lease. events are the segment's
// events of that grant. lastStoredIndex is the log index at which the cluster's stored history ends.
func (s *segment) showsLastExpiry(events []history.Watched, lastStoredIndex uint64) bool {
	acquire := slices.IndexFunc(events, isAcquireEvent)
	if acquire < 0 || !s.seesRenewals { // the watcher began too late, or did not ask for renewals
		return false
	}
	if slices.ContainsFunc(events[acquire:], freesKey) { // it saw the lease from beginning to end
		return true
	}
	// The key is still taken. The watcher must have kept up until the end, and no session may be extending the lease.
	_, attached := attachingRenewal(events)
	return s.hasAllChangesUntil(lastStoredIndex) && !attached
}

// attachingRenewal returns the last of a lease's events, and reports whether it is a renewal that left the lease
// attached to a session. Earlier events do not matter, because any other kind of event detaches the lease.
func attachingRenewal(events []history.Watched) (history.Watched, bool) {
	if len(events) == 0 {
		return history.Watched{}, false
	}
	last := events[len(events)-1]
	return last, last.Event == lease.Renewed.String() && last.Session != noSession
}

func isAcquireEvent(w history.Watched) bool { return w.Event == lease.Acquired.String() }

// freesKey reports whether w makes the key available to others. A graceful eviction, or a release that keeps the key
// taken, does not: its LeaseUntil is still in the future.
func freesKey(w history.Watched) bool {
	switch w.Event {
	case lease.Released.String(), lease.Evicted.String(), lease.Expired.String():
		return w.LeaseUntil <= w.At
	default:
		return false
	}
}
