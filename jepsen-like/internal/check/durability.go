package check

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// durability compares the final records with responses, holders' reports and watch events.
func durability(s *subject, result *checkResult) {
	if s.run.Records == nil { // empty but non-nil if all keys were retired
		if anyChanged(s.run.Ops) || len(s.run.LocalViews) > 0 {
			result.unknown("the run has no final records")
		}
		return
	}

	records := s.recordsOf()
	result.Examined = len(records)
	if twice := len(s.run.Records) - len(records); twice > 0 {
		result.violation(Violation{Text: fmt.Sprintf("%d keys have duplicate final records", twice)})
	}
	compareFinalGrants(s, records, result)
	compareFinalEvents(s, records, result)
	for _, key := range s.keys {
		for _, op := range s.ops[key] {
			if changed(op) && missingFrom(records[key], op, s.grants[key]) {
				final := records[key]
				text := fmt.Sprintf(
					"acknowledged, but lost: %s; the final record is epoch %d of %q until %d ms, floor %d",
					model.Describe(op), final.Epoch, final.Owner, final.LeaseUntil.Millis(), final.ForgottenAtEpoch)
				v := opViolation(text, op)
				v.Until = max(v.Until, s.run.Info.Length)
				result.violation(v)
				break // later changes are lost too
			}
		}
	}
}

// missingFrom reports whether r lacks the effect of op.
func missingFrom(r lease.Record, op history.Op, g *grants) bool {
	gone := removalBefore(op.Record.Epoch, r)
	switch {
	case op.Kind.Op() == lease.OpRetire:
		return r.Epoch > 0 && r.Epoch <= op.Record.Epoch
	case g.retired(gone, ever, anyRetire...):
		return false
	case r.Epoch < op.Record.Epoch || r.ForgottenAtEpoch < op.Record.ForgottenAtEpoch:
		return true
	}

	// Within an epoch, only a release can make the expiry earlier.
	mayBeReleased := op.Kind == history.Release || len(g.releases[r.Epoch]) > 0
	expiresEarlier := r.LeaseUntil.Millis() < op.Record.LeaseUntil.Millis()
	return r.Epoch == op.Record.Epoch && expiresEarlier && !mayBeReleased
}

// compareFinalGrants finds final records that are older than a grant that a holder reported.
func compareFinalGrants(s *subject, records map[string]lease.Record, result *checkResult) {
	byKey := heldByKey(s.run)
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		latest := slices.MaxFunc(slices.Collect(maps.Keys(byKey[key])), held.compare)
		r := records[key]
		retired := r.Epoch == 0 && s.grants[key].retired(removal{latest.epoch, anyEpoch}, ever, anyRetire...)
		if r.Epoch < latest.epoch && !retired {
			result.violation(Violation{
				Key:   key,
				From:  byKey[key][latest],
				Until: max(byKey[key][latest], s.run.Info.Length),
				Text: fmt.Sprintf(
					"%q held epoch %d, but the final record has epoch %d",
					latest.holder, latest.epoch, records[key].Epoch),
			})
		}
	}
}

// compareFinalEvents finds final records that match no watch event, although a watcher was fully caught up.
// It allows for later changes by indeterminate operations and unrecorded holders.
func compareFinalEvents(s *subject, records map[string]lease.Record, result *checkResult) {
	segments := gatherSegments(s, &checkResult{})
	p := gatherPace(s.run)
	states := map[string][]lease.Record{}
	for _, segment := range segments {
		for _, w := range slices.Concat(segment.listed, segment.events) {
			states[w.Key] = append(states[w.Key], recordOf(w))
		}
	}

	for _, segment := range segments {
		if !segment.renewals || segment.until < p.lastIndex {
			continue
		}
		for key, epoch := range segment.retiredAt(segment.until) {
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
		last := segment.stateAt(segment.until)
		for _, key := range slices.Sorted(maps.Keys(last)) {
			r := records[key]
			r.LeaseUntil = lease.InstantFromMillis(r.LeaseUntil.Millis())
			watched := slices.ContainsFunc(states[key], func(seen lease.Record) bool { return matchesEvent(r, seen) })
			if watched || s.mayHaveChangedLater(r, last[key], segment, p) {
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
func (s *subject) mayHaveChangedLater(r lease.Record, last history.Watched, segment *segment, p pace) bool {
	if r.Key == "" {
		return slices.ContainsFunc(s.grants[last.Key].retires, indeterminate)
	}
	if !segment.mayBecome(r, last, p) || !s.mayEvict(r, last) {
		return false
	}
	return !s.fullyRecorded(last.Key) || s.mayHaveProduced(r)
}

// mayBecome reports whether changes between the end of the segment and the end of the run could
// have produced r. If so, r expires after the segment and within the key's longest TTL, a newer
// epoch has a new expiry, and the floor is unchanged or at an epoch since then.
func (s *segment) mayBecome(r lease.Record, last history.Watched, p pace) bool {
	var longest, latest time.Duration
	for _, w := range s.events {
		latest = w.When
		if w.Key == r.Key {
			longest = max(longest, w.LeaseUntil.Sub(w.At))
		}
	}

	was := recordOf(last)
	switch {
	case r.LeaseUntil.Millis() < s.ended.Millis() || r.LeaseUntil >= s.ended.Add(longest+p.ended-latest):
		return false
	case r.Epoch < was.Epoch || r.Epoch == was.Epoch && r.Owner != was.Owner:
		return false
	case r.Epoch > was.Epoch && r.LeaseUntil == was.LeaseUntil:
		return false
	default:
		forgottenSince := r.ForgottenAtEpoch >= was.Epoch && r.ForgottenAtEpoch <= r.Epoch
		return r.ForgottenAtEpoch == was.ForgottenAtEpoch || forgottenSince
	}
}

// mayEvict reports whether r.Evicted is consistent with was and the requested evictions.
func (s *subject) mayEvict(r lease.Record, was history.Watched) bool {
	if r.Evicted {
		return was.Evicted && r.Epoch == was.Epoch || len(s.grants[r.Key].evictions[r.Epoch]) > 0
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
