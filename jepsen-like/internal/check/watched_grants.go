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

// freesKey reports whether w turns a held key into a free one, so that the expiry cannot change anymore. A graceful
// eviction does not, and neither does a release that asks to keep the key taken for a while.
func freesKey(w history.Watched) bool {
	switch w.Event {
	case lease.Released.String(), lease.Evicted.String(), lease.Expired.String():
		return w.LeaseUntil <= w.At
	default:
		return false
	}
}

// watchedGrants summarizes every grant of which any watcher received an event.
func watchedGrants(s *subject, progress clockProgress) map[grantID]*watchedGrant {
	all := map[grantID]*watchedGrant{}
	for _, seg := range s.segments() {
		caughtUp := seg.hasAllChangesUntil(progress.lastStoredIndex)
		trackers := trackGrants(seg, all)
		for _, t := range trackers {
			sawWholeLease := seg.seesRenewals && t.sawAcquireThenFree
			// A lease that is still held has a known expiry too, unless a session extends it.
			sawLeaseSoFar := caughtUp && t.sawAcquire && t.attachedBy == nil
			if sawWholeLease || sawLeaseSoFar {
				t.summary.fullyObserved = true
			}
		}
	}
	return all
}

// trackGrants adds the events of seg, an uninterrupted part of one watcher's stream, to the summaries. It returns how
// much that watcher saw of each grant.
func trackGrants(seg *segment, summaries map[grantID]*watchedGrant) map[grantID]*grantTracker {
	trackers := map[grantID]*grantTracker{}
	for _, w := range seg.events {
		id := grantID{w.Key, w.Epoch}
		if summaries[id] == nil {
			summaries[id] = &watchedGrant{}
		}
		if trackers[id] == nil {
			trackers[id] = &grantTracker{summary: summaries[id]}
		}
		trackers[id].addEvent(w)

		previous := summaries[grantID{w.Key, w.Epoch - 1}]
		if w.Event == lease.Acquired.String() && previous != nil {
			previous.markEnded(w)
		}
	}
	return trackers
}

// grantTracker follows one grant through one segment.
type grantTracker struct {
	summary            *watchedGrant // shared by all segments
	sawAcquire         bool
	sawAcquireThenFree bool
	attachedBy         *history.Watched // the last renewal, while the lease is attached to a session
}

func (t *grantTracker) addEvent(w history.Watched) {
	if t.attachedBy != nil {
		t.summary.extendBySession(*t.attachedBy, w)
		t.attachedBy = nil
	}
	t.summary.addEvent(w)

	switch {
	case w.Event == lease.Acquired.String():
		t.sawAcquire = true
	case w.Event == lease.Renewed.String() && w.Session != 0:
		renewal := w
		t.attachedBy = &renewal
	case freesKey(w) && t.sawAcquire:
		t.sawAcquireThenFree = true
	}
}
