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
// A grant has "ended" once its holder may no longer use it. The key is "freed" by the event from which on others can
// acquire it:
//
//	Event                       ends the grant  frees the key
//	expired, evicted at once    yes             yes
//	released                    yes             unless the release asks to keep the key taken for a while
//	retired (record deleted)    yes             no: only a key that is already free can be retired
//	evicted gracefully, others  no              no
//
// For example, these events give the expiry 54 s, and an end seen at 9 s. At and LeaseUntil are cluster times, whereas
// When is harness time, the real time since the run began.
//
//	Event     At    LeaseUntil  When (received)
//	acquired  50 s  53 s        7 s
//	renewed   51 s  54 s        8 s
//	released  52 s  52 s        9 s

// grantID identifies a grant.
type grantID struct {
	key   string
	epoch uint64
}

// watchedGrant summarizes the watch events of a grant.
type watchedGrant struct {
	// endSeenAt is the harness time at which a watcher first saw that the grant had ended, or 0 if none did.
	endSeenAt time.Duration
	// extendedAt is the cluster time of the last acquire or renewal that extended the lease.
	extendedAt lease.Instant
	// expiry is the latest expiry that the lease ever had, even if a release ended the lease earlier.
	expiry lease.Instant
	// fullyObserved is set if one watcher received all of the grant's events, and no session may still extend it.
	fullyObserved bool
}

// extendBySession accounts for the time that a session has added to a lease, which causes no events. renewal is the
// event that left the lease attached to the session, and next is the lease's following event.
//
// Suppose that the renewal at 40 s lasted until 43 s, so the TTL is 3 s. If next is an expiry with LeaseUntil 50 s, the
// session has extended the lease to 50 s.
//
// But if next is a release or an immediate eviction at 50 s, it has overwritten LeaseUntil.
// The session may have been renewed just before, so the holder may have been promised up to 50 + 3 = 53 s.
func (grant *watchedGrant) extendBySession(renewal, next history.Watched) {
	expiry := next.LeaseUntil
	evictedImmediately := next.Event == lease.Evicted.String() && expiry <= next.At
	if next.Event == lease.Released.String() || evictedImmediately {
		ttl := renewal.LeaseUntil.Sub(renewal.At)
		expiry = next.At.Add(ttl)
	}
	grant.expiry = max(grant.expiry, expiry)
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
	case lease.Released.String(), lease.Expired.String(), lease.Retired.String():
		grant.markEnded(w)
	case lease.Evicted.String():
		if freesKey(w) { // a graceful eviction lets the owner continue
			grant.markEnded(w)
		}
	case lease.Forgotten.String(): // the expiry is unchanged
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
	events := map[grantID][]history.Watched{}
	for _, w := range seg.events {
		id := grantID{w.Key, w.Epoch}
		if all[id] == nil {
			all[id] = &watchedGrant{}
		}
		// w is not in events[id] yet, so this looks at the event just before w.
		if renewal, attached := attachingRenewal(events[id]); attached {
			all[id].extendBySession(renewal, w)
		}
		all[id].addEvent(w)
		events[id] = append(events[id], w)

		// An acquire also proves that the key's previous grant has ended.
		if previous := all[grantID{w.Key, w.Epoch - 1}]; previous != nil && isAcquireEvent(w) {
			previous.markEnded(w)
		}
	}
	for id, ofGrant := range events {
		if seg.showsLastExpiry(ofGrant, lastStoredIndex) {
			all[id].fullyObserved = true
		}
	}
}

// showsLastExpiry reports whether the segment shows every extension of one grant's lease. events are the segment's
// events of that grant. lastStoredIndex is the log index at which the cluster's stored history ends.
func (s *segment) showsLastExpiry(events []history.Watched, lastStoredIndex uint64) bool {
	acquire := slices.IndexFunc(events, isAcquireEvent)
	if acquire < 0 || !s.seesRenewals {
		return false
	}
	if slices.ContainsFunc(events[acquire:], freesKey) {
		return true
	}
	// The key is still taken. The watcher must have kept up until the end, and no session may be extending the lease.
	_, attached := attachingRenewal(events)
	return s.hasAllChangesUntil(lastStoredIndex) && !attached
}

// attachingRenewal reports whether a lease is attached to a session after events, and returns the last event. Only the
// last one matters, because every event other than a renewal detaches the lease.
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
