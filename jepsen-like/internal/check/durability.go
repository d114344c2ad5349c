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
func durability(s *subject, f *checkResult) {
	if s.run.Records == nil { // empty but non-nil if all keys were retired
		if anyChanged(s.run.Ops) || len(s.run.LocalViews) > 0 {
			f.unknown("the run has no final records")
		}
		return
	}
	records := s.recordsOf()
	f.Examined = len(records)
	if twice := len(s.run.Records) - len(records); twice > 0 {
		f.violation(Violation{Text: fmt.Sprintf("%d keys have duplicate final records", twice)})
	}
	compareFinalGrants(s, records, f)
	compareFinalEvents(s, records, f)
	for _, key := range s.keys {
		for _, op := range s.ops[key] {
			if changed(op) && missingFrom(records[key], op, s.grants[key]) {
				v := opViolation(fmt.Sprintf("acknowledged, but lost: %s; the final record is epoch %d of %q until %d ms, floor %d", model.Describe(op),
					records[key].Epoch, records[key].Owner, records[key].LeaseUntil.Millis(), records[key].ForgottenAtEpoch), op)
				v.Until = max(v.Until, s.run.Info.Length)
				f.violation(v)
				break // later changes are lost too
			}
		}
	}
}

// missingFrom reports whether r lacks the effect of op.
func missingFrom(r lease.Record, op history.Op, g *grants) bool {
	gone := removal{op.Record.Epoch, anyEpoch}
	if r.Epoch > 0 {
		gone.until = r.Epoch
	}
	switch {
	case op.Kind.Op() == lease.OpRetire:
		return r.Epoch > 0 && r.Epoch <= op.Record.Epoch
	case g.retired(gone, ever, anyRetire...):
		return false
	case r.Epoch < op.Record.Epoch || r.ForgottenAtEpoch < op.Record.ForgottenAtEpoch:
		return true
	}
	return r.Epoch == op.Record.Epoch && op.Kind != history.Release && len(g.releases[r.Epoch]) == 0 &&
		r.LeaseUntil.Millis() < op.Record.LeaseUntil.Millis()
}

// compareFinalGrants finds final records that are older than a grant that a holder reported.
func compareFinalGrants(s *subject, records map[string]lease.Record, f *checkResult) {
	byKey := heldByKey(s.run)
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		latest := slices.MaxFunc(slices.Collect(maps.Keys(byKey[key])), held.compare)
		if r := records[key]; r.Epoch < latest.epoch && !(r.Epoch == 0 && s.grants[key].retired(removal{latest.epoch, anyEpoch}, ever, anyRetire...)) {
			f.violation(Violation{Key: key, From: byKey[key][latest], Until: max(byKey[key][latest], s.run.Info.Length), Text: fmt.Sprintf(
				"%q held epoch %d, but the final record has epoch %d", latest.holder, latest.epoch, records[key].Epoch)})
		}
	}
}

// compareFinalEvents finds final records that match no watch event, although a watcher was fully caught up.
// It allows for later changes by indeterminate operations and unrecorded holders.
func compareFinalEvents(s *subject, records map[string]lease.Record, f *checkResult) {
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
				f.violation(Violation{Key: key, From: s.run.Info.Length, Until: s.run.Info.Length, Text: fmt.Sprintf(
					"the final record is epoch %d of %q, but %s saw the key retired at epoch %d", r.Epoch, r.Owner, segment.watcher, epoch)})
			}
		}
		last := segment.stateAt(segment.until)
		for _, key := range slices.Sorted(maps.Keys(last)) {
			r := records[key]
			r.LeaseUntil = lease.InstantFromMillis(r.LeaseUntil.Millis())
			if slices.ContainsFunc(states[key], func(seen lease.Record) bool { return matchesEvent(r, seen) }) ||
				r.Key == "" && slices.ContainsFunc(s.grants[key].retires, indeterminate) ||
				r.Key != "" && segment.mayBecome(r, last[key], p) && s.mayEvict(r, last[key]) && (!s.fullyRecorded(key) || s.mayHaveProduced(r)) {
				continue
			}
			f.violation(Violation{Key: key, From: s.run.Info.Length, Until: s.run.Info.Length, Text: fmt.Sprintf(
				"the final record is epoch %d of %q until %d ms, floor %d, but %s was caught up and has no matching event",
				r.Epoch, r.Owner, r.LeaseUntil.Millis(), r.ForgottenAtEpoch, segment.watcher)})
		}
	}
}

// mayBecome reports whether changes between the end of the segment and the end of the run could
// have produced r. If so, r expires after the segment and within the key's longest TTL, a newer
// epoch has a new expiry, and the floor is unchanged or at an epoch since then.
func (s *segment) mayBecome(r lease.Record, is history.Watched, p pace) bool {
	var longest, latest time.Duration
	for _, w := range s.events {
		latest = w.When
		if w.Key == r.Key {
			longest = max(longest, w.LeaseUntil.Sub(w.At))
		}
	}
	was := recordOf(is)
	switch {
	case r.LeaseUntil.Millis() < s.ended.Millis() || r.LeaseUntil >= s.ended.Add(longest+p.ended-latest):
		return false
	case r.Epoch < was.Epoch || r.Epoch == was.Epoch && r.Owner != was.Owner:
		return false
	case r.Epoch > was.Epoch && r.LeaseUntil == was.LeaseUntil:
		return false
	default:
		return r.ForgottenAtEpoch == was.ForgottenAtEpoch || r.ForgottenAtEpoch >= was.Epoch && r.ForgottenAtEpoch <= r.Epoch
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
		return indeterminate(op) && (op.Owner == r.Owner || op.Kind.IsAdmin()) && (op.Kind == history.Acquire || op.Epoch == r.Epoch)
	})
}
