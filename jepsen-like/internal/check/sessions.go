package check

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// sessions checks the events of attached leases. Sessions have no events of their own, but an
// attached lease expires only after its session has.
//
// So one lease's expiry proves that its session has expired. From then on, no lease may be attached to that
// session, and its other leases must expire too, once their own time is up.
//
// Each [segment], a watcher's listing and the events that follow it, is checked in turn. In its entries, Session is 0
// for a standalone lease. A renewal attaches a lease, and a release, an eviction or a forget detaches it.
func sessions(s *subject, result *checkResult) {
	owners := map[lease.SessionID]string{}
	for _, segment := range s.segments() {
		if !segment.seesRenewals { // so it cannot see when a lease is attached
			continue
		}
		v := sessionView{
			checkResult: result,
			owners:      owners,
			attached:    map[string]history.Watched{},
			expiredBy:   map[lease.SessionID]lease.Instant{},
		}
		for _, w := range slices.Concat(segment.listed, segment.events) {
			v.apply(w)
		}

		// The leases that are still attached at the end have had no expiry event. That is a violation if one was due.
		for _, key := range slices.Sorted(maps.Keys(v.attached)) {
			w := v.attached[key]
			if end, known := v.latestEnd(w); known && end.Millis() < segment.endClock.Millis() {
				result.violation(watchViolation(w,
					"%s received no expiry event for epoch %d, although session %d has expired",
					w.Watcher, w.Epoch, w.Session))
			}
		}
	}

	if result.Examined == 0 { // short and manually renewed leases need no session
		result.Status = Skipped
		result.note("no lease was attached to a session")
	}
}

// sessionView is what one segment shows of the sessions.
type sessionView struct {
	*checkResult
	owners    map[lease.SessionID]string        // the owner of each session; shared by all segments
	attached  map[string]history.Watched        // by key: the latest entry of each attached lease
	expiredBy map[lease.SessionID]lease.Instant // a cluster time by which the session had expired
}

// latestEnd returns by when the lease in w must expire, if its session is known to have expired. An attached
// lease lasts until its own expiry or its session's, whichever is later.
func (v sessionView) latestEnd(w history.Watched) (end lease.Instant, known bool) {
	end, known = v.expiredBy[w.Session]
	return max(end, w.LeaseUntil), known
}

// apply checks the watcher's next entry, and updates the view with it.
func (v sessionView) apply(w history.Watched) {
	before := v.attached[w.Key]
	delete(v.attached, w.Key)
	standalone := w.Session == 0 && before.Session == 0
	if standalone || w.Event == lease.Retired.String() {
		return
	}

	v.Examined++
	if problem := v.problem(before, w); problem != "" {
		v.violation(watchViolation(w, "%s received %s with session %d, but %s",
			w.Watcher, eventText(w), w.Session, problem))
	}
	if w.Event == lease.Expired.String() {
		// The first of a session's leases to expire shows by when the session had expired.
		if _, known := v.expiredBy[before.Session]; !known && before.Session != 0 {
			v.expiredBy[before.Session] = w.LeaseUntil
		}
	} else if w.Session != 0 {
		v.attached[w.Key] = w
		v.owners[w.Session] = w.Owner
	}
}

// problem returns why the entry w is invalid, or "". before is the key's previous entry if its lease was
// attached, and zero otherwise.
func (v sessionView) problem(before, w history.Watched) string {
	owner, ownerKnown := v.owners[w.Session]
	_, expired := v.expiredBy[w.Session]
	end, previousSessionExpired := v.latestEnd(before)
	renewed := w.Event == lease.Renewed.String()
	switch {
	case ownerKnown && owner != w.Owner:
		return "the session belongs to " + owner
	case renewed && expired && w.Session != before.Session:
		return "the session had expired"
	case renewed || w.Mark == history.WatchListed:
		return ""
	case w.Session != 0 && w.Event != lease.Expired.String():
		return "only a renewal leaves a lease attached"
	case previousSessionExpired && w.LeaseUntil > end:
		return "the lease was extended after its session had expired"
	default:
		return ""
	}
}

// matchesEvent reports whether r, a key's record, agrees with the record in the key's latest event (seen). They
// must be equal, except that an attached lease may expire later: its session extends it without an event.
func matchesEvent(r, seen lease.Record) bool {
	if seen.Session != 0 {
		seen.LeaseUntil = max(seen.LeaseUntil, r.LeaseUntil)
	}
	sameGrant := r.Key == seen.Key && r.Owner == seen.Owner && r.Epoch == seen.Epoch
	sameState := r.LeaseUntil == seen.LeaseUntil && r.ForgottenAtEpoch == seen.ForgottenAtEpoch &&
		r.Evicted == seen.Evicted
	return sameGrant && sameState
}
