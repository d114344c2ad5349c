package check

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// listings compares the segment's listing with the state of other segments at that index.
func (s *segment) listings(others []*segment, result *checkResult) {
	for _, o := range others {
		coversListing := o.from <= s.from && s.from <= o.until
		if o == s || !o.renewals || !coversListing {
			continue
		}
		had := o.stateAt(s.from)
		has := s.stateAt(s.from)
		for _, key := range slices.Sorted(maps.Keys(had)) {
			if w, listed := has[key]; !listed {
				result.violation(watchViolation(had[key],
					"the listing of %s lacks %q at index %d, but %s had received %s",
					s.watcher, key, s.from, o.watcher, eventText(had[key])))
			} else if !matchesListed(w, had[key]) {
				result.violation(watchViolation(w,
					"the listing of %s has %q at index %d as epoch %d of %q until %d ms, floor %d, "+
						"but %s had received %s, floor %d", s.watcher, key, s.from,
					w.Epoch, w.Owner, w.LeaseUntil.Millis(), w.Floor, o.watcher, eventText(had[key]), had[key].Floor))
			}
		}
		for _, key := range slices.Sorted(maps.Keys(has)) {
			if _, seen := had[key]; !seen {
				result.violation(watchViolation(has[key],
					"the listing of %s has %q at index %d, but %s had no record of it",
					s.watcher, key, s.from, o.watcher))
			}
		}
	}
}

// matchesListed reports whether a listed record agrees with another watcher's entry. Of two
// listings, either may have read an attached lease first.
func matchesListed(listed, other history.Watched) bool {
	a := recordOf(listed)
	b := recordOf(other)
	return matchesEvent(a, b) || other.Mark == history.WatchListed && matchesEvent(b, a)
}

// stateAt returns the last entry for each key up to index.
func (s *segment) stateAt(index uint64) map[string]history.Watched {
	state := map[string]history.Watched{}
	for _, w := range s.listed {
		state[w.Key] = w
		if w.Epoch == 0 { // retracts a listed record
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

// retiredAt returns the epochs at which keys were retired that have no record at index.
func (s *segment) retiredAt(index uint64) map[string]uint64 {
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
		LeaseUntil:       lease.InstantFromMillis(w.LeaseUntil.Millis()),
		Session:          w.Session,
		ForgottenAtEpoch: w.Floor,
		Evicted:          w.Evicted,
	}
}
