package check

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file replays what one watcher received, and checks that it is consistent: the events are in log order,
// each can follow the previous state of its key, and each lease that runs out gets an expiry event in time.
//
// One log entry can cause several events, which share its Index and its cluster time, At.

// leaseStatus is the state of a key's latest lease, according to a watcher.
type leaseStatus int

const (
	isHeld leaseStatus = iota
	ended
	// unclear means that the lease may be held or ended, so the next event is accepted if it fits either status. It is
	// used when rounding hides whether the lease has ended, and after a violation, so that one error is reported once.
	unclear
)

// watchedKey is a watcher's view of a key.
type watchedKey struct {
	record    history.Watched // the key's latest entry
	status    leaseStatus
	endReason string // how the lease ended, for messages
}

// walk checks a segment: one listing of the records that a watcher has received, and the events that followed. For each
// event, it checks the order, that no expiry event is overdue, and that the event can follow its key's state.
func (s *segment) walk(run *subject, result *checkResult) {
	keys := map[string]*watchedKey{}
	for _, w := range s.listed {
		keys[w.Key] = listedKey(w, s.startClock)
		retiredDuringListing := w.Epoch == 0
		if retiredDuringListing {
			delete(keys, w.Key)
		}
	}

	expiries := expiryChecker{checkResult: result, segment: s, keys: keys}
	transitions := transitionChecker{checkResult: result, subject: run, segment: s, keys: keys}
	for i, w := range s.events {
		if problem := s.orderProblem(i); problem != "" {
			result.violation(watchViolation(w, "%s received %s %s", s.watcher, eventText(w), problem))
			continue
		}
		expiries.checkBefore(w) // every lease that ran out before w must have had its expiry event
		transitions.apply(w)
		expiries.expect(w.LeaseUntil)
	}
	expiries.checkAtEnd()
}

// listedKey returns the view of a key that was listed at cluster time now.
func listedKey(w history.Watched, now lease.Instant) *watchedKey {
	switch {
	case w.Session != 0: // the session may have extended it beyond the listed expiry
		return &watchedKey{record: w, status: isHeld}
	case w.LeaseUntil.Millis() == now.Millis(): // rounding hides which came first
		return &watchedKey{record: w, status: unclear}
	case w.LeaseUntil < now:
		return &watchedKey{record: w, status: ended, endReason: "listed as ended"}
	default:
		return &watchedKey{record: w, status: isHeld}
	}
}

// transitionChecker keeps a watcher's view of the keys up to date.
type transitionChecker struct {
	*checkResult
	subject        *subject
	segment        *segment
	keys           map[string]*watchedKey
	highestRetired uint64 // the highest epoch at which any key was retired
}

// apply checks that w can follow the state of its key, and updates that state.
func (c *transitionChecker) apply(w history.Watched) {
	if c.keys[w.Key] == nil {
		c.keys[w.Key] = c.newKey(w.Epoch)
	}
	k := c.keys[w.Key]
	if problem := k.problemWith(w, c.segment.seesRenewals); problem != "" {
		c.violation(watchViolation(w, "%s received %s, but %s", c.segment.watcher, eventText(w), problem))
		k.status = unclear
	}
	k.update(w, c.segment.seesRenewals)
	if w.Event == lease.Retired.String() {
		c.highestRetired = max(c.highestRetired, w.Epoch)
		delete(c.keys, w.Key)
	}
}

// newKey returns the view of a key without a record, whose first event has firstEpoch.
//
// A grant must raise its key's epoch by one, so the view starts one below the key's first epoch. That is normally 0.
// But after any key was retired at epoch 7, new keys start at 8, so that no epoch repeats. If a retirement explains
// firstEpoch in this way, the view starts at 7.
func (c *transitionChecker) newKey(firstEpoch uint64) *watchedKey {
	k := &watchedKey{status: ended, endReason: "never granted"}
	isPossibleStart := c.subject.bases.allowsStartAt(firstEpoch)
	isAboveRetired := firstEpoch > c.highestRetired
	if isPossibleStart && isAboveRetired {
		k.record.Epoch = firstEpoch - 1
	}
	return k
}

// orderProblem returns why event i is out of order, or "".
func (s *segment) orderProblem(i int) string {
	w := s.events[i]
	reached := s.untilBefore[i] // the watcher had been told that it has all events up to this index
	if w.Index <= reached {
		return fmt.Sprintf("after reaching index %d", reached)
	}
	if i == 0 {
		return ""
	}

	before := s.events[i-1]
	sameEntry := w.Index == before.Index
	goesBack := w.Index < before.Index || w.At < before.At
	switch {
	case goesBack, sameEntry && w.At != before.At:
		return "out of order, after " + eventText(before)
	case sameEvent(w, before) && w.Event != lease.Renewed.String(): // one entry can renew a lease twice
		return "twice"
	case sameEntry && w.Event == lease.Expired.String():
		return expiryOrderProblem(w, before)
	default:
		return ""
	}
}

// expiryOrderProblem returns why expiry cannot follow before, an event of the same log entry, or "". An entry's events
// begin with the leases that have expired by its time, in the order of their expiry. Its own changes come afterward.
func expiryOrderProblem(expiry, before history.Watched) string {
	switch {
	case before.Event != lease.Expired.String():
		return "after a change in the same entry, " + eventText(before)
	case expiry.LeaseUntil < before.LeaseUntil:
		return "out of expiry order, after " + eventText(before)
	default:
		return ""
	}
}

// knowsExpiry reports whether the lease cannot have been extended since the watcher's last entry. A watcher misses
// extensions if it receives no renewals, or if a session extends the lease, which causes no events.
func (k *watchedKey) knowsExpiry(seesRenewals bool) bool {
	return seesRenewals && k.record.Session == 0
}
