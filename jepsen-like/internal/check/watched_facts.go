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
	ofKey        map[string]historyChecker // has a key's stored entries, and knows which may have been trimmed
}

func gatherFacts(s *subject) facts {
	known := facts{subject: s, stored: map[fact]int{}, acknowledged: map[fact]int{}, ofKey: map[string]historyChecker{}}
	for _, e := range s.run.Stored {
		known.stored[factOfEntry(e)]++
		h := known.ofKey[e.Key]
		h.subject = s
		h.key = e.Key
		h.entries = append(h.entries, e)
		known.ofKey[e.Key] = h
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
func (known facts) compare(s *segment, result *checkResult) {
	// Count the events, and find those that are not stored.
	seen := map[fact]int{}             // to compare with the stored history
	seenWithoutIndex := map[fact]int{} // without their indexes, to compare with the acknowledged changes
	for _, w := range s.events {
		if w.Event == lease.Expired.String() {
			known.checkExpiryEvent(s, w, result)
			continue
		}
		f := factOf(w)
		seen[f]++
		seenWithoutIndex[f.withoutIndex()]++
		if seen[f] > known.stored[f] && !known.mayBeUnstored(w, seenWithoutIndex[f.withoutIndex()]) {
			result.violation(unstoredEvent(s, w))
		}
	}

	// Each stored entry in the segment's range needs an event of its own.
	for _, e := range known.subject.run.Stored {
		f := factOfEntry(e)
		inside := e.Index > s.fromIndex && e.Index <= s.untilIndex
		filtered := e.Op == lease.OpRenew && !s.seesRenewals
		if !inside || filtered {
			continue
		}
		seen[f]--
		if seen[f] < 0 {
			last := known.subject.run.Info.Length
			result.violation(Violation{
				Key:   e.Key,
				From:  last,
				Until: last,
				Text:  s.watcher + " missed an entry of the stored history: " + entryText(e),
			})
		}
	}

	// So does each acknowledged change. A response has no index, so its cluster time must show that it is
	// within the segment. That is uncertain in the first and the last millisecond.
	for _, op := range known.subject.run.Ops {
		inside := op.Now.Millis() > s.startClock.Millis() && op.Now.Millis() < s.endClock.Millis()
		filtered := op.Kind == history.Renew && !s.seesRenewals
		if !leavesEntry(op) || !inside || filtered {
			continue
		}
		f := factOfOp(op)
		seenWithoutIndex[f]--
		if seenWithoutIndex[f] < 0 {
			result.violation(opViolation(s.watcher+" missed an acknowledged change: "+model.Describe(op), op))
		}
	}
}

func unstoredEvent(s *segment, w history.Watched) Violation {
	return watchViolation(w, "%s received %s, which is missing from the stored history", s.watcher, eventText(w))
}

// mayBeUnstored reports whether the nth occurrence of w can be absent from the stored history: it was
// trimmed, or happened after the history was read.
func (known facts) mayBeUnstored(w history.Watched, n int) bool {
	if len(known.subject.run.Stored) == 0 {
		return true // the history checker reports this
	}
	h := known.ofKey[w.Key]
	h.subject = known.subject
	h.key = w.Key
	f := factOf(w)
	kind := kindOf(f.change.op)

	// Someone must have requested the change: a holder, whose requests are not recorded, a client that got an
	// acknowledgment, or a client whose request may have taken effect without one.
	unrecorded := !kind.IsAdmin() && !known.subject.fullyRecorded(w.Key)
	acknowledged := known.acknowledged[f.withoutIndex()] >= n
	mayHaveCaused := func(op history.Op) bool { return indeterminate(op) && requestsChange(op, f.change) }
	possible := unrecorded || acknowledged || slices.ContainsFunc(known.subject.ops[w.Key], mayHaveCaused)

	// And the history must have a reason to lack it.
	var latestEpoch, lastStoredIndex uint64
	for _, e := range h.entries {
		latestEpoch = max(latestEpoch, e.Epoch)
		lastStoredIndex = max(lastStoredIndex, e.Index)
	}
	op := history.Op{Kind: kind, Now: w.At} // the event, in the form that mayBeTrimmed takes
	op.Record.Epoch = w.Epoch
	return possible && (w.Index > lastStoredIndex || h.mayBeTrimmed(op, latestEpoch))
}

// kindOf returns a kind of operation that does op.
func kindOf(op lease.Op) history.Kind {
	for _, kind := range history.Kinds() {
		if kind.Op() == op {
			return kind
		}
	}
	return ""
}

// checkExpiryEvent reports the expiry event w if a response has promised that its lease would last longer.
func (known facts) checkExpiryEvent(s *segment, w history.Watched, result *checkResult) {
	for _, op := range known.subject.ops[w.Key] {
		setsExpiry := isAckedChange(op) && (op.Kind == history.Acquire || op.Kind == history.Renew)
		if setsExpiry && op.Record.Epoch == w.Epoch && op.Record.LeaseUntil.Millis() > w.LeaseUntil.Millis() {
			text := s.watcher + " received " + eventText(w) + ", but a later expiry was acknowledged: " + model.Describe(op)
			result.violation(opViolation(text, op))
			return
		}
	}
}
