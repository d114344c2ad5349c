package check

import (
	"fmt"
	"math"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// leaseStatus is the state of a key's latest lease, according to a watcher.
type leaseStatus int

const (
	isHeld leaseStatus = iota
	ended
	// unclear follows a listing in the millisecond of the expiry, or a reported violation.
	unclear
)

// watchedKey is a watcher's view of a key.
type watchedKey struct {
	record history.Watched // epoch, owner, end and floor
	status leaseStatus
	how    string // how the lease ended
}

// walk replays a segment's events and reports invalid transitions.
func (s *segment) walk(of *subject, result *checkResult) {
	keys := map[string]*watchedKey{}
	for _, w := range s.listed {
		keys[w.Key] = listedKey(w, s.began)
		if w.Epoch == 0 { // retired during the listing
			delete(keys, w.Key)
		}
	}

	retired := uint64(0)       // highest retired epoch
	var earliest lease.Instant // no held lease expires before it
	for i, w := range s.events {
		if problem := s.order(i); problem != "" {
			result.violation(watchViolation(w, "%s received %s %s", s.watcher, eventText(w), problem))
			continue
		}
		if overdue(earliest, w) {
			earliest = s.due(keys, w, result)
		}
		earliest = min(earliest, w.LeaseUntil)
		k := keys[w.Key]
		if k == nil {
			k = &watchedKey{status: ended, how: "never granted"}
			keys[w.Key] = k
			if of.begins(w.Epoch, retired) {
				k.record.Epoch = w.Epoch - 1 // the base epoch
			}
		}
		if problem := k.problemWith(w, s.renewals); problem != "" {
			result.violation(watchViolation(w, "%s received %s, but %s", s.watcher, eventText(w), problem))
			k.status = unclear
		}
		k.become(w, s.renewals)
		if w.Event == lease.Retired.String() {
			retired = max(retired, w.Epoch)
			delete(keys, w.Key)
		}
	}
	s.due(keys, history.Watched{At: s.ended}, result)
}

// listedKey returns the view of a key that was listed at cluster time now.
func listedKey(w history.Watched, now lease.Instant) *watchedKey {
	k := &watchedKey{record: w, how: "listed as ended"}
	switch { // the wire has whole milliseconds
	case w.Session != 0: // held, although its page may predate a renewal of the session
	case w.LeaseUntil.Millis() == now.Millis():
		k.status = unclear
	case w.LeaseUntil < now:
		k.status = ended
	}
	return k
}

// order returns why event i cannot follow its predecessor and the watcher's position, or "".
func (s *segment) order(i int) string {
	w := s.events[i]
	if w.Index <= s.positions[i] {
		return fmt.Sprintf("after reaching index %d", s.positions[i])
	}
	if i == 0 {
		return ""
	}

	before := s.events[i-1]
	ends := w.Event == lease.Expired.String()
	endsBefore := before.Event == lease.Expired.String()
	switch {
	case w.Index < before.Index, w.At < before.At, w.Index == before.Index && w.At != before.At:
		return "out of order, after " + eventText(before)
	case sameEvent(w, before) && w.Event != lease.Renewed.String(): // one entry can renew a lease twice
		return "twice"
	case w.Index == before.Index && ends && !endsBefore:
		return "after a change in the same entry, " + eventText(before)
	case w.Index == before.Index && ends && w.LeaseUntil < before.LeaseUntil:
		return "out of expiry order, after " + eventText(before)
	default:
		return ""
	}
}

// overdue reports whether the event for an expiry at until should have preceded w.
func overdue(until lease.Instant, w history.Watched) bool {
	inTurn := w.Event == lease.Expired.String() && until >= w.LeaseUntil // its event is this one or a later one
	return until.Millis() < w.At.Millis() && !inTurn
}

// due reports leases whose expiry event should have preceded w, or the end of the segment. A
// watcher without renewals does not know expiry times; [agree] covers it, and [sessions] covers
// attached leases. due returns the earliest expiry of the other held leases.
func (s *segment) due(keys map[string]*watchedKey, w history.Watched, result *checkResult) lease.Instant {
	earliest := lease.Instant(math.MaxInt64)
	if !s.renewals {
		return earliest
	}
	var late []string
	for key, k := range keys {
		switch {
		case k.status != isHeld || k.record.Session != 0:
		case overdue(k.record.LeaseUntil, w):
			late = append(late, key)
		default:
			earliest = min(earliest, k.record.LeaseUntil)
		}
	}

	slices.Sort(late)
	for _, key := range late {
		k := keys[key]
		result.violation(watchViolation(history.Watched{Key: key, When: k.record.When},
			"%s received no expiry event by clock %d ms for epoch %d, which expired at %d ms",
			s.watcher, w.At.Millis(), k.record.Epoch, k.record.LeaseUntil.Millis()))
		k.status = unclear
	}
	return earliest
}

// knowsExpiry reports whether the lease cannot have been extended since the watcher's last entry.
func (k *watchedKey) knowsExpiry(renewals bool) bool { return renewals && k.record.Session == 0 }
