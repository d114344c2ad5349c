package check

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// A watcher first gets a listing of all records, and then the events that change them. A [segment] is one such listing
// with its events. This file checks listings against the events that other watchers have received.

// checkListing compares the listing of s with the other segments.
//
// Suppose that s was listed at log index 50, and another segment runs from 20 to 80. Replaying the other segment up to
// 50 must give the records that s has listed. Segments without renewal events are skipped, because replaying them gives
// outdated expiries.
func (s *segment) checkListing(others []*segment, result *checkResult) {
	for _, other := range others {
		coversListing := other.fromIndex <= s.fromIndex && s.fromIndex <= other.untilIndex
		if other == s || !other.seesRenewals || !coversListing {
			continue
		}
		expected := other.stateAt(s.fromIndex)
		actual := s.stateAt(s.fromIndex)
		for _, key := range slices.Sorted(maps.Keys(expected)) {
			if w, listed := actual[key]; !listed {
				result.violation(watchViolation(expected[key],
					"the listing of %s lacks %q at index %d, but %s had received %s",
					s.watcher, key, s.fromIndex, other.watcher, eventText(expected[key])))
			} else if !matchesListed(w, expected[key]) {
				result.violation(watchViolation(w,
					"the listing of %s has %q at index %d as epoch %d of %q until %d ms, floor %d, "+
						"but %s had received %s, floor %d", s.watcher, key, s.fromIndex,
					w.Epoch, w.Owner, w.LeaseUntil.Millis(), w.Floor,
					other.watcher, eventText(expected[key]), expected[key].Floor))
			}
		}
		for _, key := range slices.Sorted(maps.Keys(actual)) {
			if _, seen := expected[key]; !seen {
				result.violation(watchViolation(actual[key],
					"the listing of %s has %q at index %d, but %s had no record of it",
					s.watcher, key, s.fromIndex, other.watcher))
			}
		}
	}
}

// matchesListed reports whether a listed record agrees with another watcher's entry.
//
// The two must be equal, except that a session extends its leases without events. So a record from a listing may have
// a later expiry than the other entry.
func matchesListed(listed, other history.Watched) bool {
	// matchesEvent allows its first argument to have the later expiry.
	if matchesEvent(recordOf(listed), recordOf(other)) {
		return true
	}
	otherIsListed := other.Mark == history.WatchListed
	return otherIsListed && matchesEvent(recordOf(other), recordOf(listed))
}

// stateAt replays s up to a log index. It returns each existing key's latest event, or else its listed record.
func (s *segment) stateAt(index uint64) map[string]history.Watched {
	state := map[string]history.Watched{}
	for _, w := range s.listed {
		state[w.Key] = w
		if w.Epoch == 0 { // the key was retired while the listing was being sent
			delete(state, w.Key)
		}
	}
	for _, w := range s.events {
		if w.Index > index {
			continue
		}
		state[w.Key] = w
		if w.Event == lease.Retired.String() {
			delete(state, w.Key)
		}
	}
	return state
}

// retiredKeysAt returns the keys whose last event up to index is a retirement, each with its last epoch.
func (s *segment) retiredKeysAt(index uint64) map[string]uint64 {
	retired := map[string]uint64{}
	for _, w := range s.events {
		if w.Index > index {
			continue
		}
		retired[w.Key] = w.Epoch
		if w.Event != lease.Retired.String() {
			delete(retired, w.Key)
		}
	}
	return retired
}

// recordOf returns the record in w, rounded to milliseconds.
func recordOf(w history.Watched) lease.Record {
	return lease.Record{
		Key:              w.Key,
		Owner:            w.Owner,
		Epoch:            w.Epoch,
		LeaseUntil:       protocol.InstantFromMillis(w.LeaseUntil.Millis()),
		Session:          w.Session,
		ForgottenAtEpoch: w.Floor,
		Evicted:          w.Evicted,
	}
}
