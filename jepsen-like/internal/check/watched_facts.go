package check

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// fact identifies one change of a key. A run can have three reports of it: a watch event, an entry of the
// stored history, and the response that acknowledged it. This file converts all three to facts, and counts
// them, to find events that a watcher has missed or should not have received.
type fact struct {
	key    string
	change change // the operation, owner, epoch and cluster time
	index  uint64 // in the log; 0 for a response, which does not have it
}

// factOf converts a watch event.
func factOf(w history.Watched) fact {
	f := fact{w.Key, change{owner: w.Owner, epoch: w.Epoch, at: w.At.Millis()}, w.Index}
	// Find the operation that causes this kind of event.
	for op := lease.OpAcquire; op <= lease.OpRestore; op++ {
		if lease.EventKindOf(op).String() == w.Event {
			f.change.op = op
		}
	}
	return f
}

func factOfEntry(e lease.HistoryEntry) fact {
	e.By = "" // events do not name the operator
	return fact{e.Key, changeOfEntry(e), e.Index}
}

func factOfOp(op history.Op) fact {
	f := fact{key: op.Key, change: changeOf(op)}
	f.change.by = ""
	return f
}

// withoutIndex is the fact as a client knows it.
func (f fact) withoutIndex() fact {
	f.index = 0
	return f
}

// facts counts how often each fact occurs in the stored history and in the responses. A set would not do: two
// renewals of one lease in one log entry are the same fact.
type facts struct {
	subject      *subject
	stored       map[fact]int
	acknowledged map[fact]int
}

func gatherFacts(s *subject) facts {
	known := facts{subject: s, stored: map[fact]int{}, acknowledged: map[fact]int{}}
	for _, e := range s.run.Stored {
		known.stored[factOfEntry(e)]++
	}
	for _, op := range s.run.Ops {
		if leavesEntry(op) {
			known.acknowledged[factOfOp(op)]++
		}
	}
	return known
}

// compare checks that a segment, an uninterrupted part of one watcher's stream, has exactly one event for each
// change. An expiry is neither stored nor acknowledged, so [segment.walk] finds the missing expiry events.
func (known facts) compare(seg *segment, result *checkResult) {
	known.findInventedEvents(seg, result)
	received := eventCountsOf(seg)
	known.findMissedEntries(seg, received, result)
	known.findMissedResponses(seg, received, result)
}

// eventCounts counts the facts in a watcher's events.
type eventCounts struct {
	withIndex    map[fact]int // to compare with the stored history
	withoutIndex map[fact]int // to compare with the responses
}

func newEventCounts() eventCounts {
	return eventCounts{withIndex: map[fact]int{}, withoutIndex: map[fact]int{}}
}

func (c eventCounts) add(f fact) {
	c.withIndex[f]++
	c.withoutIndex[f.withoutIndex()]++
}

func eventCountsOf(seg *segment) eventCounts {
	counts := newEventCounts()
	for _, w := range seg.events {
		if w.Event != lease.Expired.String() {
			counts.add(factOf(w))
		}
	}
	return counts
}

// findInventedEvents finds the events that no change accounts for. If an event is not stored, someone must have
// requested the change, and the history must have a reason to lack it.
func (known facts) findInventedEvents(seg *segment, result *checkResult) {
	soFar := newEventCounts()
	for _, w := range seg.events {
		if w.Event == lease.Expired.String() {
			known.checkExpiryEvent(seg, w, result)
			continue
		}
		if len(known.stored) == 0 {
			continue // the history checker reports this
		}
		f := factOf(w)
		soFar.add(f)
		if soFar.withIndex[f] <= known.stored[f] {
			continue
		}
		acknowledged := soFar.withoutIndex[f.withoutIndex()] <= known.acknowledged[f.withoutIndex()]
		requested := acknowledged || known.mayBeUnacknowledged(f)
		if !requested || !known.mayBeUnstored(f) {
			result.violation(watchViolation(w, "%s received %s, which is missing from the stored history",
				seg.watcher, eventText(w)))
		}
	}
}

// mayBeUnacknowledged reports whether f can be the effect of a request that has no recorded response.
func (known facts) mayBeUnacknowledged(f fact) bool {
	byOperator := f.change.op == lease.OpEvict || f.change.op == lease.OpRetire
	if !byOperator && !known.subject.fullyRecorded(f.key) {
		return true // the requests of holders are not recorded
	}
	return slices.ContainsFunc(known.subject.ops[f.key], func(op history.Op) bool {
		return indeterminate(op) && requestsChange(op, f.change)
	})
}

// mayBeUnstored reports whether f can have happened after the history was read, or have been trimmed from it.
func (known facts) mayBeUnstored(f fact) bool {
	var lastStoredIndex uint64
	for _, e := range known.subject.stored[f.key] {
		lastStoredIndex = max(lastStoredIndex, e.Index)
	}
	return f.index > lastStoredIndex || known.subject.mayBeTrimmed(f.key, f.change)
}

// findMissedEntries finds the stored entries in the segment's range that have no event of their own.
func (known facts) findMissedEntries(seg *segment, received eventCounts, result *checkResult) {
	expected := map[fact]int{}
	for _, e := range known.subject.run.Stored {
		inside := e.Index > seg.fromIndex && e.Index <= seg.untilIndex
		filtered := e.Op == lease.OpRenew && !seg.seesRenewals
		if !inside || filtered {
			continue
		}
		f := factOfEntry(e)
		expected[f]++
		if expected[f] > received.withIndex[f] {
			last := known.subject.run.Info.Length
			result.violation(Violation{
				Key:   e.Key,
				From:  last,
				Until: last,
				Text:  seg.watcher + " missed an entry of the stored history: " + entryText(e),
			})
		}
	}
}

// findMissedResponses does the same for the acknowledged changes. A response has no index, so its cluster time must
// show that it is within the segment. That is uncertain in the first and the last millisecond.
func (known facts) findMissedResponses(seg *segment, received eventCounts, result *checkResult) {
	expected := map[fact]int{}
	for _, op := range known.subject.run.Ops {
		inside := op.Now.Millis() > seg.startClock.Millis() && op.Now.Millis() < seg.endClock.Millis()
		filtered := op.Kind == history.Renew && !seg.seesRenewals
		if !leavesEntry(op) || !inside || filtered {
			continue
		}
		f := factOfOp(op)
		expected[f]++
		if expected[f] > received.withoutIndex[f] {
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
