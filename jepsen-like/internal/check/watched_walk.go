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
func (s *segment) walk(of *subject, f *checkResult) {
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
			f.violation(watchViolation(w, "%s received %s %s", s.watcher, eventText(w), problem))
			continue
		}
		if overdue(earliest, w) {
			earliest = s.due(keys, w, f)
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
		if problem := k.applyEvent(w, s.renewals); problem != "" {
			f.violation(watchViolation(w, "%s received %s, but %s", s.watcher, eventText(w), problem))
			k.status = unclear
		}
		k.become(w, s.renewals)
		if w.Event == lease.Retired.String() {
			retired = max(retired, w.Epoch)
			delete(keys, w.Key)
		}
	}
	s.due(keys, history.Watched{At: s.ended}, f)
}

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

// order compares event i with its predecessor and the watcher's position.
func (s *segment) order(i int) string {
	w := s.events[i]
	if w.Index <= s.floors[i] {
		return fmt.Sprintf("after reaching index %d", s.floors[i])
	}
	if i == 0 {
		return ""
	}
	before := s.events[i-1]
	ends, endsBefore := w.Event == lease.Expired.String(), before.Event == lease.Expired.String()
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
	turn := w.Event == lease.Expired.String() && until >= w.LeaseUntil // its event is this one or a later one
	return until.Millis() < w.At.Millis() && !turn
}

// due reports leases whose expiry event should have preceded w, or the end of the segment. A
// watcher without renewals does not know expiry times; [agree] covers it, and [sessions] covers
// attached leases. due returns the earliest expiry of the other held leases.
func (s *segment) due(keys map[string]*watchedKey, w history.Watched, f *checkResult) lease.Instant {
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
		f.violation(watchViolation(history.Watched{Key: key, When: k.record.When}, "%s received no expiry event by clock %d ms for epoch %d, which expired at %d ms",
			s.watcher, w.At.Millis(), k.record.Epoch, k.record.LeaseUntil.Millis()))
		k.status = unclear
	}
	return earliest
}

// knowsExpiry reports whether the lease cannot have been extended since the watcher's last entry.
func (k *watchedKey) knowsExpiry(renewals bool) bool { return renewals && k.record.Session == 0 }

// applyEvent returns why w cannot be the key's next event, or "".
func (k *watchedKey) applyEvent(w history.Watched, renewals bool) string {
	kind, known := lease.ParseEventKind(w.Event)
	is, exact := k.record, k.knowsExpiry(renewals)
	switch {
	case !known:
		return "the event kind is unknown"
	case kind == lease.Restored:
		return "no backup was restored"
	case kind == lease.Acquired:
		return k.acquired(w)
	case w.Epoch != is.Epoch || w.Owner != is.Owner:
		return fmt.Sprintf("the latest grant was epoch %d of %q", is.Epoch, is.Owner)
	case kind != lease.Evicted && w.Evicted != is.Evicted:
		return fmt.Sprintf("evicted was %t", is.Evicted)
	case kind == lease.Forgotten:
		if w.Floor <= is.Floor {
			return fmt.Sprintf("the floor was %d already", is.Floor)
		}
		return ""
	case w.Floor != is.Floor:
		return fmt.Sprintf("the floor was %d", is.Floor)
	case kind == lease.Retired && k.status == isHeld:
		return "no event ended the lease"
	case kind == lease.Retired:
		return ""
	case k.status == ended:
		return "the lease was " + k.how
	case kind == lease.Renewed && !renewals:
		return "it did not request renewals"
	case kind == lease.Renewed && is.Evicted:
		return "its owner was evicted"
	case kind == lease.Evicted:
		return k.evicted(w, exact)
	case kind == lease.Renewed && w.LeaseUntil.Millis() < is.LeaseUntil.Millis():
		return fmt.Sprintf("it was held until %d ms", is.LeaseUntil.Millis())
	case kind == lease.Released && (w.LeaseUntil.Millis() < w.At.Millis() || exact && w.LeaseUntil.Millis() > is.LeaseUntil.Millis()):
		return "the expiry is not between the release and the previous expiry"
	case kind == lease.Expired:
		return k.expired(w, exact)
	default:
		return ""
	}
}

func (k *watchedKey) acquired(w history.Watched) string {
	switch {
	case w.Epoch != k.record.Epoch+1:
		return fmt.Sprintf("the previous epoch was %d", k.record.Epoch)
	case k.status == isHeld:
		return "no event ended the previous lease"
	case w.Floor != k.record.Floor:
		return fmt.Sprintf("the floor was %d", k.record.Floor)
	case w.Evicted:
		return "a new grant cannot be evicted"
	default:
		return ""
	}
}

// evicted validates a graceful or immediate eviction event.
func (k *watchedKey) evicted(w history.Watched, exact bool) string {
	immediate := w.LeaseUntil.Millis() == w.At.Millis()
	switch {
	case !w.Evicted:
		return "the record is not marked as evicted"
	case !immediate && k.record.Evicted:
		return "it was evicted already"
	case !immediate && (w.LeaseUntil < k.record.LeaseUntil || exact && w.LeaseUntil != k.record.LeaseUntil):
		return fmt.Sprintf("it was held until %d ms", k.record.LeaseUntil.Millis())
	default:
		return ""
	}
}

func (k *watchedKey) expired(w history.Watched, exact bool) string {
	switch {
	case w.At.Millis() < w.LeaseUntil.Millis():
		return "the expiry is in the future"
	case w.LeaseUntil < k.record.LeaseUntil, exact && w.LeaseUntil != k.record.LeaseUntil:
		return fmt.Sprintf("it was held until %d ms", k.record.LeaseUntil.Millis())
	default:
		return ""
	}
}

// become updates the key's state from w.
func (k *watchedKey) become(w history.Watched, renewals bool) {
	before, exact := k.record.LeaseUntil, k.knowsExpiry(renewals)
	k.record = w
	switch w.Event {
	case lease.Acquired.String():
		k.status = isHeld
	case lease.Released.String():
		switch {
		case w.LeaseUntil > w.At: // delayed
		case w.LeaseUntil == before || !exact: // possibly delayed, expiring within this millisecond
			k.status = unclear
		default:
			k.status = ended
			k.how = "released"
		}
	case lease.Evicted.String():
		switch {
		case w.LeaseUntil > w.At: // graceful
		case w.LeaseUntil == before || !exact: // possibly graceful, expiring within this millisecond
			k.status = unclear
		default:
			k.status = ended
			k.how = "ended by an eviction"
		}
	case lease.Expired.String():
		k.status = ended
		k.how = "already expired"
	}
}
