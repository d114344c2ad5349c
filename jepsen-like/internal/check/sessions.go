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
func sessions(s *subject, result *checkResult) {
	owners := map[lease.SessionID]string{}
	for _, segment := range gatherSegments(s, &checkResult{}) {
		if !segment.renewals {
			continue
		}
		v := sessionView{
			checkResult: result,
			owners:      owners,
			attached:    map[string]history.Watched{},
			ended:       map[lease.SessionID]lease.Instant{},
		}
		for _, w := range slices.Concat(segment.listed, segment.events) {
			v.apply(w)
		}

		// The leases that are still attached at the end must not be overdue.
		for _, key := range slices.Sorted(maps.Keys(v.attached)) {
			w := v.attached[key]
			if end, known := v.latestEnd(w); known && end.Millis() < segment.ended.Millis() {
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
	owners   map[lease.SessionID]string
	attached map[string]history.Watched        // the latest entry of each attached lease
	ended    map[lease.SessionID]lease.Instant // a time by which each had expired
}

// latestEnd returns by when the lease in w expires, if its session is known to have expired.
func (v sessionView) latestEnd(w history.Watched) (end lease.Instant, known bool) {
	end, known = v.ended[w.Session]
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
		if _, known := v.ended[before.Session]; !known && before.Session != 0 {
			v.ended[before.Session] = w.LeaseUntil
		}
	} else if w.Session != 0 {
		v.attached[w.Key] = w
		v.owners[w.Session] = w.Owner
	}
}

// problem returns why w cannot follow before, which is zero for a standalone lease, or "".
func (v sessionView) problem(before, w history.Watched) string {
	owner, owned := v.owners[w.Session]
	_, expired := v.ended[w.Session]
	end, bounded := v.latestEnd(before)
	renewed := w.Event == lease.Renewed.String()
	switch {
	case owned && owner != w.Owner:
		return "the session belongs to " + owner
	case renewed && expired && w.Session != before.Session:
		return "the session had expired"
	case renewed || w.Mark == history.WatchListed:
		return ""
	case w.Session != 0 && w.Event != lease.Expired.String():
		return "only a renewal leaves a lease attached"
	case bounded && w.LeaseUntil > end:
		return "the lease was extended after its session had expired"
	default:
		return ""
	}
}

// matchesEvent reports whether a key can have record r while seen is the record of its latest event.
// A session extends a lease without an event.
func matchesEvent(r, seen lease.Record) bool {
	if seen.Session != 0 {
		seen.LeaseUntil = max(seen.LeaseUntil, r.LeaseUntil)
	}
	sameGrant := r.Key == seen.Key && r.Owner == seen.Owner && r.Epoch == seen.Epoch
	sameState := r.LeaseUntil == seen.LeaseUntil && r.ForgottenAtEpoch == seen.ForgottenAtEpoch &&
		r.Evicted == seen.Evicted
	return sameGrant && sameState
}
