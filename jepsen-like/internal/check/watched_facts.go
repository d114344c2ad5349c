package check

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// This file checks that a watcher receives exactly one event for each change: none is missed, and none is invented.
// A run can have three reports of the same change, such as a release:
//
//   - The event that the watcher has received.
//   - An entry of the "stored history", the cluster's own list of changes, which is read at the end of the run. The
//     cluster trims old entries from it.
//   - The response that acknowledged the change to a client. It may have been lost.
//
// All three are converted to a [fact], so that they can be compared. The check covers one [segment] at a time, which is
// an uninterrupted part of one watcher's stream.

// fact identifies one change of a key.
type fact struct {
	key    string
	change change // the operation, owner, epoch and cluster time
}

// indexedFact is a fact with its log index. Events and stored entries have one, but responses do not.
type indexedFact struct {
	fact
	index uint64
}

// newFact leaves out who made the change, because events do not say.
func newFact(key string, c change) fact {
	return fact{key, change{op: c.op, owner: c.owner, epoch: c.epoch, at: c.at}}
}

func factOfResponse(op history.Op) fact { return newFact(op.Key, changeOf(op)) }

func factOfEntry(e lease.HistoryEntry) indexedFact {
	return indexedFact{newFact(e.Key, changeOfEntry(e)), e.Index}
}

func factOfEvent(w history.Watched) indexedFact {
	c := change{op: causeOfEvent[w.Event], owner: w.Owner, epoch: w.Epoch, at: w.At.Millis()}
	return indexedFact{newFact(w.Key, c), w.Index}
}

var causeOfEvent = map[string]lease.Op{
	lease.Acquired.String():  lease.OpAcquire,
	lease.Renewed.String():   lease.OpRenew,
	lease.Released.String():  lease.OpRelease,
	lease.Forgotten.String(): lease.OpForget,
	lease.Evicted.String():   lease.OpEvict,
	lease.Retired.String():   lease.OpRetire,
	lease.Restored.String():  lease.OpRestore,
}

// multiset counts facts. A set would not do: two renewals of one lease in one log entry are the same fact.
type multiset[F comparable] map[F]int

// take removes one occurrence of f, and reports whether there was one.
func (m multiset[F]) take(f F) bool {
	if m[f] == 0 {
		return false
	}
	m[f]--
	return true
}

// facts has the changes in the stored history and in the responses.
type facts struct {
	subject      *subject
	stored       multiset[indexedFact]
	acknowledged multiset[fact]
}

func gatherFacts(s *subject) facts {
	known := facts{subject: s, stored: multiset[indexedFact]{}, acknowledged: multiset[fact]{}}
	for _, e := range s.run.Stored {
		known.stored[factOfEntry(e)]++
	}
	for _, op := range s.run.Ops {
		if leavesEntry(op) {
			known.acknowledged[factOfResponse(op)]++
		}
	}
	return known
}

// compare checks that seg has exactly one event for each change. An expiry is neither stored nor acknowledged, so
// missing expiry events are found elsewhere, by [segment.walk].
func (known facts) compare(seg *segment, result *checkResult) {
	known.findInventedEvents(seg, result)
	known.findMissedEntries(seg, result)
	known.findMissedResponses(seg, result)
}

// receivedFacts returns the changes of which the segment has an event.
func (s *segment) receivedFacts() (received []indexedFact) {
	for _, w := range s.events {
		if w.Event != lease.Expired.String() {
			received = append(received, factOfEvent(w))
		}
	}
	return received
}

// findInventedEvents finds the events of changes that never happened. Normally, an event matches an entry of the stored
// history. An event without an entry is valid only if both of these hold:
//
//   - Someone may have requested the change.
//   - The entry may have been trimmed, or written after the history was read.
func (known facts) findInventedEvents(seg *segment, result *checkResult) {
	// Each entry and each response accounts for only one event.
	stored := maps.Clone(known.stored)
	acknowledged := maps.Clone(known.acknowledged)
	for _, w := range seg.events {
		if w.Event == lease.Expired.String() {
			known.checkExpiryEvent(seg, w, result)
			continue
		}
		if len(known.stored) == 0 {
			continue // the history checker reports this
		}
		f := factOfEvent(w)
		isStored := stored.take(f)
		isAcknowledged := acknowledged.take(f.fact)
		if isStored {
			continue
		}
		isRequested := isAcknowledged || known.mayBeUnacknowledged(f.fact)
		isExplained := isRequested && known.mayBeUnstored(f)
		if !isExplained {
			result.violation(watchViolation(w, "%s received %s, which is missing from the stored history",
				seg.watcher, eventText(w)))
		}
	}
}

// mayBeUnacknowledged reports whether f can be the effect of a request that has no recorded response.
func (known facts) mayBeUnacknowledged(f fact) bool {
	byOperator := f.change.op == lease.OpEvict || f.change.op == lease.OpRetire
	if !byOperator && !known.subject.fullyRecorded(f.key) {
		return true // the key belongs to the holder library, whose requests the harness does not record
	}
	return slices.ContainsFunc(known.subject.ops[f.key], func(op history.Op) bool {
		mayHaveUnseenEffect := indeterminate(op)
		return mayHaveUnseenEffect && requestsChange(op, f.change)
	})
}

// mayBeUnstored reports whether f can have happened after the history was read, or have been trimmed from it.
func (known facts) mayBeUnstored(f indexedFact) bool {
	var lastStoredIndex uint64
	for _, e := range known.subject.stored[f.key] {
		lastStoredIndex = max(lastStoredIndex, e.Index)
	}
	return f.index > lastStoredIndex || known.subject.mayBeTrimmed(f.key, f.change)
}

// findMissedEntries finds the stored entries in the segment's range that have no event of their own.
func (known facts) findMissedEntries(seg *segment, result *checkResult) {
	received := multiset[indexedFact]{}
	for _, f := range seg.receivedFacts() {
		received[f]++
	}
	for _, e := range known.subject.run.Stored {
		inside := e.Index > seg.fromIndex && e.Index <= seg.untilIndex
		filtered := e.Op == lease.OpRenew && !seg.seesRenewals
		if !inside || filtered {
			continue
		}
		hasEvent := received.take(factOfEntry(e))
		if !hasEvent {
			endOfRun := known.subject.run.Info.Length
			result.violation(Violation{
				Key:   e.Key,
				From:  endOfRun,
				Until: endOfRun,
				Text:  seg.watcher + " missed an entry of the stored history: " + entryText(e),
			})
		}
	}
}

// findMissedResponses finds the acknowledged changes in the segment's range that have no event. A response has no log
// index, so the range is compared by cluster time. A change in the segment's first or last millisecond could be on
// either side of the boundary, and is skipped.
func (known facts) findMissedResponses(seg *segment, result *checkResult) {
	received := multiset[fact]{}
	for _, f := range seg.receivedFacts() {
		received[f.fact]++
	}
	for _, op := range known.subject.run.Ops {
		inside := op.Now.Millis() > seg.startClock.Millis() && op.Now.Millis() < seg.endClock.Millis()
		filtered := op.Kind == history.Renew && !seg.seesRenewals
		if !leavesEntry(op) || !inside || filtered {
			continue
		}
		hasEvent := received.take(factOfResponse(op))
		if !hasEvent {
			result.violation(opViolation(seg.watcher+" missed an acknowledged change: "+model.Describe(op), op))
		}
	}
}

// checkExpiryEvent reports the expiry event w if a response has promised that its lease would last longer.
func (known facts) checkExpiryEvent(seg *segment, w history.Watched, result *checkResult) {
	for _, op := range known.subject.ops[w.Key] {
		setsExpiry := isAckedChange(op) && (op.Kind == history.Acquire || op.Kind == history.Renew)
		if setsExpiry && op.Record.Epoch == w.Epoch && op.Record.LeaseUntil.Millis() > w.LeaseUntil.Millis() {
			text := seg.watcher + " received " + eventText(w) + ", but a later expiry was acknowledged: " +
				model.Describe(op)
			result.violation(opViolation(text, op))
			return
		}
	}
}
