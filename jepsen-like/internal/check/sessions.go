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

// sessions checks that a session stops extending its leases once it has expired.
//
// The evidence is the events that watchers received. Sessions have no events of their own, but a lease that is attached
// to a session expires only after that session has. For example, the leases A and B are attached to one session, and A
// expires at 50 s. So the session had expired by 50 s, and it is a violation if:
//
//   - a later renewal attaches a lease to the session;
//   - B lasts beyond 50 s, unless B's own last renewal lasts that long.
//
// It also checks that all leases of a session have one owner, and that only a renewal leaves a lease attached.
//
// It replays each [segment] separately. A segment is an uninterrupted part of a watch: a listing of all records, and
// the events that follow.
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
		v.checkAtEnd(segment.endClock)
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
	attached  map[string]history.Watched        // by key: the latest record or event of each attached lease
	expiredBy map[lease.SessionID]lease.Instant // a cluster time by which the session had expired
}

// mustExpireBy returns a deadline for the lease in w, if its session is known to have expired. An attached
// lease lasts until its own expiry or its session's, whichever is later.
func (v sessionView) mustExpireBy(w history.Watched) (end lease.Instant, known bool) {
	end, known = v.expiredBy[w.Session]
	return max(end, w.LeaseUntil), known
}

// checkAtEnd reports the leases that are still attached at the end of the segment, although their expiry event was due.
func (v sessionView) checkAtEnd(endClock lease.Instant) {
	for _, key := range slices.Sorted(maps.Keys(v.attached)) {
		w := v.attached[key]
		end, sessionExpired := v.mustExpireBy(w)
		if sessionExpired && end.Millis() < endClock.Millis() {
			v.violation(watchViolation(w,
				"%s received no expiry event for epoch %d, although session %d has expired",
				w.Watcher, w.Epoch, w.Session))
		}
	}
}

// apply checks w, the watcher's next listed record or event, and adds it to the view.
func (v sessionView) apply(w history.Watched) {
	switch {
	case w.Event == lease.Retired.String(): // the key's record is deleted
		delete(v.attached, w.Key)
	case w.Event == lease.Expired.String():
		v.examine(w, v.problemWithExtension(w))
		v.noteSessionExpiry(w)
		delete(v.attached, w.Key)
	case w.Event == lease.Renewed.String():
		v.examine(w, v.problemWithRenewal(w))
		v.track(w)
	case w.Mark == history.WatchListed:
		v.examine(w, noProblem) // only the owner can be checked
		v.track(w)
	default: // an acquire, a release, an eviction or a forget
		v.examine(w, v.problemWithDetach(w))
		v.track(w)
	}
}

// examine counts w as examined, and reports a violation if the caller has found a problem, or if the session of w
// belongs to another owner.
func (v sessionView) examine(w history.Watched, problem string) {
	_, wasAttached := v.attached[w.Key]
	involvesSession := wasAttached || w.Session != noSession
	if !involvesSession {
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
	_, sessionExpired := v.expiredBy[w.Session]
	if joins && sessionExpired {
		return "the session had expired"
	}
	return noProblem
}

// problemWithDetach checks an event, such as a release, after which the lease must not be in a session.
func (v sessionView) problemWithDetach(w history.Watched) string {
	if w.Session != noSession {
		return "only a renewal leaves a lease attached"
	}
	return v.problemWithExtension(w)
}

// problemWithExtension checks how far its session has extended a lease. That shows in the LeaseUntil of w, an event by
// which the lease leaves the session.
func (v sessionView) problemWithExtension(w history.Watched) string {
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

// noteSessionExpiry records that if an attached lease has expired, so has its session. The first such lease gives the
// earliest time.
func (v sessionView) noteSessionExpiry(expiry history.Watched) {
	before, wasAttached := v.attached[expiry.Key]
	if !wasAttached {
		return
	}
	if _, known := v.expiredBy[before.Session]; !known {
		v.expiredBy[before.Session] = expiry.LeaseUntil
	}
}
