package check

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

const (
	noSession lease.SessionID = 0 // the session of a lease that is not attached
	noProblem                 = ""
)

// sessions checks the leases that a renewal has attached to a session, which then extends them. Sessions have no events
// of their own, but an attached lease expires only after its session has.
//
// Suppose that the leases A and B are attached to one session, and A expires at 50 s. Then the session had expired by
// 50 s. No lease may be attached to it afterward. B must expire by 50 s too, unless its own last renewal lasts longer.
//
// Each [segment], a watcher's listing and the events that follow it, is checked in turn.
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
			if end, known := v.mustExpireBy(w); known && end.Millis() < segment.endClock.Millis() {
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

// mustExpireBy returns a deadline for the lease in w, if its session is known to have expired. An attached
// lease lasts until its own expiry or its session's, whichever is later.
func (v sessionView) mustExpireBy(w history.Watched) (end lease.Instant, known bool) {
	end, known = v.expiredBy[w.Session]
	return max(end, w.LeaseUntil), known
}

// apply checks the watcher's next entry, and adds it to the view.
func (v sessionView) apply(w history.Watched) {
	switch {
	case w.Event == lease.Retired.String():
		delete(v.attached, w.Key)
	case w.Event == lease.Expired.String():
		v.examine(w, v.problemWithLeaseUntil(w))
		v.noteSessionExpiry(w)
		delete(v.attached, w.Key)
	case w.Event == lease.Renewed.String():
		v.examine(w, v.problemWithRenewal(w))
		v.track(w)
	case w.Mark == history.WatchListed:
		v.examine(w, noProblem)
		v.track(w)
	default: // an acquire, a release, an eviction or a forget
		v.examine(w, v.problemWithDetach(w))
		v.track(w)
	}
}

// examine reports problem, if there is one, as a violation by w. If w's session belongs to another owner, it reports
// that instead. It ignores a lease that is attached neither before nor after w.
func (v sessionView) examine(w history.Watched, problem string) {
	if _, wasAttached := v.attached[w.Key]; w.Session == noSession && !wasAttached {
		return
	}
	v.Examined++
	if owner, known := v.owners[w.Session]; known && owner != w.Owner {
		problem = "the session belongs to " + owner
	}
	if problem != noProblem {
		v.violation(watchViolation(w, "%s received %s with session %d, but %s",
			w.Watcher, eventText(w), w.Session, problem))
	}
}

// problemWithRenewal checks that the renewal w does not attach its lease to an expired session.
func (v sessionView) problemWithRenewal(w history.Watched) string {
	before, wasAttached := v.attached[w.Key]
	joins := !wasAttached || before.Session != w.Session
	if _, expired := v.expiredBy[w.Session]; joins && expired {
		return "the session had expired"
	}
	return noProblem
}

// problemWithDetach checks an event that must leave its lease without a session.
func (v sessionView) problemWithDetach(w history.Watched) string {
	if w.Session != noSession {
		return "only a renewal leaves a lease attached"
	}
	return v.problemWithLeaseUntil(w)
}

// problemWithLeaseUntil checks an event by which a lease leaves its session. The event's LeaseUntil shows how far the
// session has extended the lease, which must not be beyond mustExpireBy.
func (v sessionView) problemWithLeaseUntil(w history.Watched) string {
	before, wasAttached := v.attached[w.Key]
	if !wasAttached {
		return noProblem
	}
	if end, known := v.mustExpireBy(before); known && w.LeaseUntil > end {
		return "the lease was extended after its session had expired"
	}
	return noProblem
}

// track records whether the lease is attached after w.
func (v sessionView) track(w history.Watched) {
	if w.Session == noSession {
		delete(v.attached, w.Key)
		return
	}
	v.attached[w.Key] = w
	v.owners[w.Session] = w.Owner
}

// noteSessionExpiry takes the first of a session's leases to expire as proof of when the session had expired.
func (v sessionView) noteSessionExpiry(expiry history.Watched) {
	before, wasAttached := v.attached[expiry.Key]
	if !wasAttached {
		return
	}
	if _, known := v.expiredBy[before.Session]; !known {
		v.expiredBy[before.Session] = expiry.LeaseUntil
	}
}
