package check

import (
	"fmt"
	"math"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file replays what one watcher received, and checks that it is consistent: the events are in log order,
// each can follow the previous state of its key, and each lease that runs out gets an expiry event in time.
//
// One log entry can cause several events, which share its Index and its cluster time, At. First come the leases
// that have expired by then, in the order of their expiry, and then the entry's own changes.

// leaseStatus is the state of a key's latest lease, according to a watcher.
type leaseStatus int

const (
	isHeld leaseStatus = iota
	ended
	// unclear accepts whatever may follow either of the others. It is used when rounding hides whether the
	// lease has ended, and after a violation, so that one error is reported once.
	unclear
)

// watchedKey is a watcher's view of a key.
type watchedKey struct {
	record    history.Watched // the key's latest entry
	status    leaseStatus
	endReason string // how the lease ended, for messages
}

// walk replays a segment's events and reports invalid transitions.
func (s *segment) walk(run *subject, result *checkResult) {
	keys := map[string]*watchedKey{}
	for _, w := range s.listed {
		keys[w.Key] = listedKey(w, s.startClock)
		if w.Epoch == 0 { // retired during the listing
			delete(keys, w.Key)
		}
	}

	highestRetired := uint64(0)  // the highest epoch at which any key was retired
	var nextExpiry lease.Instant // no held lease expires before it
	for i, w := range s.events {
		if problem := s.orderProblem(i); problem != "" {
			result.violation(watchViolation(w, "%s received %s %s", s.watcher, eventText(w), problem))
			continue
		}

		// Scanning all keys is slow, so do it only when some lease may have run out.
		if overdue(nextExpiry, w) {
			nextExpiry = s.reportOverdue(keys, w, result)
		}
		nextExpiry = min(nextExpiry, w.LeaseUntil)

		k := keys[w.Key]
		if k == nil {
			k = &watchedKey{status: ended, endReason: "never granted"}
			keys[w.Key] = k
			// After retirements, a new key starts above epoch 1. If this is a valid start, act as if the key
			// had had the epoch before it, so that the usual rule for a grant applies.
			if run.mayStartAt(w.Epoch, highestRetired) {
				k.record.Epoch = w.Epoch - 1
			}
		}
		if problem := k.problemWith(w, s.seesRenewals); problem != "" {
			result.violation(watchViolation(w, "%s received %s, but %s", s.watcher, eventText(w), problem))
			k.status = unclear
		}
		k.update(w, s.seesRenewals)
		if w.Event == lease.Retired.String() {
			highestRetired = max(highestRetired, w.Epoch)
			delete(keys, w.Key)
		}
	}

	// The end of the segment acts as a last event.
	s.reportOverdue(keys, history.Watched{At: s.endClock}, result)
}

// listedKey returns the view of a key that was listed at cluster time now.
func listedKey(w history.Watched, now lease.Instant) *watchedKey {
	k := &watchedKey{record: w, status: isHeld, endReason: "listed as ended"}
	switch {
	case w.Session != 0: // held: the session may have extended it beyond the listed expiry
	case w.LeaseUntil.Millis() == now.Millis(): // rounding hides which came first
		k.status = unclear
	case w.LeaseUntil < now:
		k.status = ended
	}
	return k
}

// orderProblem returns why event i is out of order, or "". s.positions[i] is the index up to which the watcher
// had already been told that it has all events.
func (s *segment) orderProblem(i int) string {
	w := s.events[i]
	if w.Index <= s.positions[i] {
		return fmt.Sprintf("after reaching index %d", s.positions[i])
	}
	if i == 0 {
		return ""
	}

	before := s.events[i-1]
	isExpiry := w.Event == lease.Expired.String()
	followsExpiry := before.Event == lease.Expired.String()
	switch {
	case w.Index < before.Index, w.At < before.At, w.Index == before.Index && w.At != before.At:
		return "out of order, after " + eventText(before)
	case sameEvent(w, before) && w.Event != lease.Renewed.String(): // one entry can renew a lease twice
		return "twice"
	case w.Index == before.Index && isExpiry && !followsExpiry:
		return "after a change in the same entry, " + eventText(before)
	case w.Index == before.Index && isExpiry && w.LeaseUntil < before.LeaseUntil:
		return "out of expiry order, after " + eventText(before)
	default:
		return ""
	}
}

// overdue reports whether a lease with that expiry should have had its expiry event before w.
func overdue(expiry lease.Instant, w history.Watched) bool {
	// While w is itself an expiry event, those of leases that expired no earlier may follow it.
	mayStillCome := w.Event == lease.Expired.String() && expiry >= w.LeaseUntil
	return expiry.Millis() < w.At.Millis() && !mayStillCome
}

// reportOverdue reports the leases whose expiry event should have preceded w. It returns the earliest expiry of
// the other held leases.
//
// It needs to know each expiry. So it skips watchers without renewal events, which [compareWatchers] covers,
// and attached leases, which [sessions] covers.
func (s *segment) reportOverdue(keys map[string]*watchedKey, w history.Watched, result *checkResult) lease.Instant {
	nextExpiry := lease.Instant(math.MaxInt64)
	if !s.seesRenewals {
		return nextExpiry
	}
	var late []string
	for key, k := range keys {
		switch {
		case k.status != isHeld || k.record.Session != 0:
		case overdue(k.record.LeaseUntil, w):
			late = append(late, key)
		default:
			nextExpiry = min(nextExpiry, k.record.LeaseUntil)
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
	return nextExpiry
}

// knowsExpiry reports whether the lease cannot have been extended since the watcher's last entry.
func (k *watchedKey) knowsExpiry(seesRenewals bool) bool {
	return seesRenewals && k.record.Session == 0
}
