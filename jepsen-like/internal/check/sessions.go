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
			v.check(w)
			v.update(w)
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

// check examines the watcher's next entry, if its lease is or was attached.
func (v sessionView) check(w history.Watched) {
	_, wasAttached := v.attached[w.Key]
	standalone := w.Session == 0 && !wasAttached
	if standalone || w.Event == lease.Retired.String() {
		return
	}
	v.Examined++
	if problem := v.problemWith(w); problem != "" {
		v.violation(watchViolation(w, "%s received %s with session %d, but %s",
			w.Watcher, eventText(w), w.Session, problem))
	}
}

// problemWith returns why the entry w is invalid, or "".
func (v sessionView) problemWith(w history.Watched) string {
	if owner, known := v.owners[w.Session]; known && owner != w.Owner {
		return "the session belongs to " + owner
	}
	switch {
	case w.Event == lease.Renewed.String():
		return v.problemWithRenewal(w)
	case w.Mark == history.WatchListed: // not a change
		return ""
	default:
		return v.problemWithDetach(w)
	}
}

func (v sessionView) problemWithRenewal(w history.Watched) string {
	before, wasAttached := v.attached[w.Key]
	joins := !wasAttached || before.Session != w.Session
	if _, expired := v.expiredBy[w.Session]; joins && expired {
		return "the session had expired"
	}
	return ""
}

// problemWithDetach checks an event that takes a lease out of its session. Only an expiry still names the session.
func (v sessionView) problemWithDetach(w history.Watched) string {
	if w.Session != 0 && w.Event != lease.Expired.String() {
		return "only a renewal leaves a lease attached"
	}
	before, wasAttached := v.attached[w.Key]
	if !wasAttached {
		return ""
	}
	if end, known := v.latestEnd(before); known && w.LeaseUntil > end {
		return "the lease was extended after its session had expired"
	}
	return ""
}

// update adds the watcher's next entry to the view.
func (v sessionView) update(w history.Watched) {
	switch {
	case w.Event == lease.Expired.String():
		v.noteSessionExpiry(w)
		delete(v.attached, w.Key)
	case w.Event == lease.Retired.String(), w.Session == 0:
		delete(v.attached, w.Key)
	default:
		v.attached[w.Key] = w
		v.owners[w.Session] = w.Owner
	}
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
