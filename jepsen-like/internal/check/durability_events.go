package check

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file is the part of [durability] that compares the final records with what watchers saw. A watcher is a client
// that lists all keys, and then gets an event for each change. A "segment" is one listing with the events after it, and
// an "entry" is one listed record or event. The "stored history" is the cluster's own list of changes. An
// "indeterminate" operation may have had an effect that no response acknowledged.
//
// A watcher that reached the end of the stored history has seen every change until then, so each final record
// should match one of its entries. But a request can still be in flight when the watchers stop: one that timed
// out, or one from a holder. So a record without a match is a violation only if no such late change can explain
// it.

// compareFinalEvents finds final records that match no watch entry, although a watcher was caught up.
func compareFinalEvents(s *subject, records map[string]lease.Record, result *checkResult) {
	segments := s.segments()
	progress := gatherClockProgress(s.run)
	// Collect every state of each key that any watcher has seen.
	states := map[string][]lease.Record{}
	for _, segment := range segments {
		for _, w := range slices.Concat(segment.listed, segment.events) {
			states[w.Key] = append(states[w.Key], recordOf(w))
		}
	}

	for _, segment := range segments {
		// Skip a segment that may lack changes, because it omits renewals or ends before the stored history does.
		if !segment.seesRenewals || segment.untilIndex < progress.lastStoredIndex {
			continue
		}

		// A record that the watcher saw retired must not be back.
		for key, epoch := range segment.retiredKeysAt(segment.untilIndex) {
			if r := records[key]; r.Epoch > 0 && r.Epoch <= epoch {
				result.violation(Violation{
					Key:   key,
					From:  s.run.Info.Length,
					Until: s.run.Info.Length,
					Text: fmt.Sprintf(
						"the final record is epoch %d of %q, but %s saw the key retired at epoch %d",
						r.Epoch, r.Owner, segment.watcher, epoch),
				})
			}
		}

		// Any other key must end in a state that was seen, or that a change after the segment can explain.
		last := segment.stateAt(segment.untilIndex)
		for _, key := range slices.Sorted(maps.Keys(last)) {
			r := records[key]
			r.LeaseUntil = lease.InstantFromMillis(r.LeaseUntil.Millis()) // events have whole milliseconds
			watched := slices.ContainsFunc(states[key], func(seen lease.Record) bool { return matchesEvent(r, seen) })
			if watched || s.mayHaveChangedLater(r, last[key], segment, progress) {
				continue
			}
			result.violation(Violation{
				Key:   key,
				From:  s.run.Info.Length,
				Until: s.run.Info.Length,
				Text: fmt.Sprintf(
					"the final record is epoch %d of %q until %d ms, floor %d, "+
						"but %s was caught up and has no matching event",
					r.Epoch, r.Owner, r.LeaseUntil.Millis(), r.ForgottenAtEpoch, segment.watcher),
			})
		}
	}
}

// mayHaveChangedLater reports whether unobserved changes after a segment can have led from a key's
// last entry in it to the final record r, which is empty if the key has no record.
func (s *subject) mayHaveChangedLater(r lease.Record, last history.Watched, segment *segment, progress clockProgress) bool {
	if r.Key == "" { // only a retirement deletes a record
		return slices.ContainsFunc(s.grants[last.Key].retires, indeterminate)
	}
	if !segment.mayBecome(r, last, progress) || !s.evictionIsConsistent(r, last) {
		return false
	}
	// Some request must have made the change. Those of holders are not recorded, so one may always exist.
	return !s.fullyRecorded(last.Key) || s.mayHaveProduced(r)
}

// mayBecome reports whether changes between the end of the segment and the end of the run could have turned
// last, the key's last entry in the segment, into r.
func (s *segment) mayBecome(r lease.Record, last history.Watched, progress clockProgress) bool {
	var longestTTL, lastEventAt time.Duration
	for _, w := range s.events {
		lastEventAt = w.When
		if w.Key == r.Key {
			longestTTL = max(longestTTL, w.LeaseUntil.Sub(w.At))
		}
	}

	// A late change happened between the end of the segment and the end of the run, and set an expiry at most
	// one TTL ahead. If the segment ends at cluster time 50 s, the run lasts 2 s longer, and the TTL is 3 s,
	// that expiry is between 50 s and 55 s.
	unwatchedTime := progress.runEnd - lastEventAt
	expiresTooEarly := r.LeaseUntil.Millis() < s.endClock.Millis()
	expiresTooLate := r.LeaseUntil >= s.endClock.Add(longestTTL+unwatchedTime)

	was := recordOf(last)
	switch {
	case expiresTooEarly || expiresTooLate:
		return false
	case r.Epoch < was.Epoch || (r.Epoch == was.Epoch && r.Owner != was.Owner):
		// Epochs never decrease, and each has one owner.
		return false
	case r.Epoch > was.Epoch && r.LeaseUntil == was.LeaseUntil:
		// A new grant has a new expiry.
		return false
	default:
		// The floor is unchanged, or was raised to an epoch that the key has had since.
		forgottenSince := r.ForgottenAtEpoch >= was.Epoch && r.ForgottenAtEpoch <= r.Epoch
		return r.ForgottenAtEpoch == was.ForgottenAtEpoch || forgottenSince
	}
}

// evictionIsConsistent reports whether r.Evicted can follow from the key's last watched entry. Only an eviction sets
// that flag, and only a new grant clears it.
func (s *subject) evictionIsConsistent(r lease.Record, was history.Watched) bool {
	if r.Evicted {
		alreadyEvicted := was.Evicted && r.Epoch == was.Epoch
		return alreadyEvicted || len(s.grants[r.Key].evictions[r.Epoch]) > 0
	}
	return !was.Evicted || r.Epoch > was.Epoch
}

// mayHaveProduced reports whether an indeterminate operation could have produced r.
func (s *subject) mayHaveProduced(r lease.Record) bool {
	return slices.ContainsFunc(s.ops[r.Key], func(op history.Op) bool {
		ownerMatches := op.Owner == r.Owner || op.Kind.IsAdmin()
		epochMatches := op.Kind == history.Acquire || op.Epoch == r.Epoch
		return indeterminate(op) && ownerMatches && epochMatches
	})
}
