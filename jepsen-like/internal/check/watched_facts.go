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
	key   string
	act   act
	index uint64 // in the log; 0 for a response, which does not have it
}

func factOf(w history.Watched) fact {
	f := fact{w.Key, act{owner: w.Owner, epoch: w.Epoch, at: w.At.Millis()}, w.Index}
	for op := lease.OpAcquire; op <= lease.OpRestore; op++ {
		if lease.EventKindOf(op).String() == w.Event {
			f.act.op = op
		}
	}
	return f
}

func factOfEntry(e lease.HistoryEntry) fact {
	e.By = "" // events omit it
	return fact{e.Key, actOfEntry(e), e.Index}
}

func factOfOp(op history.Op) fact {
	f := fact{key: op.Key, act: actOf(op)}
	f.act.by = ""
	return f
}

// withoutIndex is the fact as a client knows it.
func (f fact) withoutIndex() fact {
	f.index = 0
	return f
}

// facts indexes the stored history and the acknowledged changes.
type facts struct {
	subject      *subject
	stored       map[fact]int
	acknowledged map[fact]int
	ofKey        map[string]historyChecker
}

func gatherFacts(s *subject) facts {
	k := facts{subject: s, stored: map[fact]int{}, acknowledged: map[fact]int{}, ofKey: map[string]historyChecker{}}
	for _, e := range s.run.Stored {
		k.stored[factOfEntry(e)]++
		h := k.ofKey[e.Key]
		h.subject = s
		h.key = e.Key
		h.entries = append(h.entries, e)
		k.ofKey[e.Key] = h
	}
	for _, op := range s.run.Ops {
		if leavesEntry(op) {
			k.acknowledged[factOfOp(op)]++
		}
	}
	return k
}

// compare checks a segment against the facts. Expiries are not facts; [segment.walk] derives them
// from the changes.
func (k facts) compare(s *segment, result *checkResult) {
	// Count the events, and find those that are not stored.
	seen := map[fact]int{} // to compare with the stored history
	acts := map[fact]int{} // without their indexes, to compare with the acknowledged changes
	for _, w := range s.events {
		if w.Event == lease.Expired.String() {
			k.early(s, w, result)
			continue
		}
		of := factOf(w)
		seen[of]++
		acts[of.withoutIndex()]++
		if seen[of] > k.stored[of] && !k.excused(w, acts[of.withoutIndex()]) {
			result.violation(unstoredEvent(s, w))
		}
	}

	// Each stored entry in the segment's range needs an event of its own.
	for _, e := range k.subject.run.Stored {
		of := factOfEntry(e)
		inside := e.Index > s.from && e.Index <= s.until
		filtered := e.Op == lease.OpRenew && !s.renewals
		if !inside || filtered {
			continue
		}
		seen[of]--
		if seen[of] < 0 {
			last := k.subject.run.Info.Length
			result.violation(Violation{
				Key:   e.Key,
				From:  last,
				Until: last,
				Text:  s.watcher + " missed an entry of the stored history: " + entryText(e),
			})
		}
	}

	// So does each acknowledged change.
	for _, op := range k.subject.run.Ops {
		inside := op.Now.Millis() > s.began.Millis() && op.Now.Millis() < s.ended.Millis()
		filtered := op.Kind == history.Renew && !s.renewals
		if !leavesEntry(op) || !inside || filtered {
			continue
		}
		of := factOfOp(op)
		acts[of]--
		if acts[of] < 0 {
			result.violation(opViolation(s.watcher+" missed an acknowledged change: "+model.Describe(op), op))
		}
	}
}

func unstoredEvent(s *segment, w history.Watched) Violation {
	return watchViolation(w, "%s received %s, which is missing from the stored history", s.watcher, eventText(w))
}

// excused reports whether the nth occurrence of w can be absent from the stored history: it was
// trimmed, or happened after the history was read.
func (k facts) excused(w history.Watched, n int) bool {
	if len(k.subject.run.Stored) == 0 {
		return true // the history checker reports this
	}
	h := k.ofKey[w.Key]
	h.subject = k.subject
	h.key = w.Key
	of := factOf(w)
	kind := kindOf(of.act.op)

	// Some operation must be able to account for the event.
	unrecorded := !kind.IsAdmin() && !k.subject.fullyRecorded(w.Key)
	acknowledged := k.acknowledged[of.withoutIndex()] >= n
	mayHaveCaused := func(op history.Op) bool { return indeterminate(op) && mayBe(op, of.act) }
	possible := unrecorded || acknowledged || slices.ContainsFunc(k.subject.ops[w.Key], mayHaveCaused)

	// And the history must have a reason to lack it.
	var latestEpoch, lastIndex uint64
	for _, e := range h.entries {
		latestEpoch = max(latestEpoch, e.Epoch)
		lastIndex = max(lastIndex, e.Index)
	}
	op := history.Op{Kind: kind, Now: w.At}
	op.Record.Epoch = w.Epoch
	return possible && (w.Index > lastIndex || h.trimmed(op, latestEpoch))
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

// early reports an expiry event that precedes an acknowledged expiry time.
func (k facts) early(s *segment, w history.Watched, result *checkResult) {
	for _, op := range k.subject.ops[w.Key] {
		grants := changed(op) && (op.Kind == history.Acquire || op.Kind == history.Renew)
		if grants && op.Record.Epoch == w.Epoch && op.Record.LeaseUntil.Millis() > w.LeaseUntil.Millis() {
			text := s.watcher + " received " + eventText(w) + ", but a later expiry was acknowledged: " + model.Describe(op)
			result.violation(opViolation(text, op))
			return
		}
	}
}
