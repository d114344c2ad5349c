package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// storedHistory compares the history that the cluster stores for each key with the responses to clients. The
// entries must be in a possible order, each must come from some operation, and each acknowledged change must
// have one, unless the cluster may have trimmed it.
func storedHistory(s *subject, result *checkResult) {
	if len(s.run.Stored) == 0 {
		if anyChanged(s.run.Ops) || len(s.run.LocalViews) > 0 {
			result.unknown("the run has no stored history")
		}
		return
	}

	for key := range s.stored {
		s.indexKey(key)
	}
	s.checkFirstEpochs(result)
	held := heldByKey(s.run)
	for _, key := range slices.Sorted(maps.Keys(s.grants)) {
		h := historyChecker{
			checkResult:  result,
			subject:      s,
			key:          key,
			entries:      s.stored[key],
			acknowledged: map[act][]history.Op{},
		}
		for _, op := range s.ops[key] {
			if leavesEntry(op) {
				a := actOf(op)
				h.acknowledged[a] = append(h.acknowledged[a], op)
			}
		}
		result.Examined += len(h.entries)
		h.checkOrder()
		h.missingGrants(held[key])
		h.findInvented()
		h.findMissing()
	}
}

// leavesEntry reports whether op creates a history entry: a change, or any successful renewal.
func leavesEntry(op history.Op) bool {
	return changed(op) || op.Kind == history.Renew && op.Outcome == history.OK
}

func anyChanged(ops []history.Op) bool {
	for _, op := range ops {
		if changed(op) {
			return true
		}
	}
	return false
}

// act identifies a change by the fields that both a history entry and a response have, so that the two can be
// matched. Several changes can have the same act, such as two renewals in one millisecond, so acts are counted.
type act struct {
	op    lease.Op
	owner string
	epoch uint64
	by    string // the caller of an admin operation
	at    int64  // milliseconds of the cluster clock
}

func actOf(op history.Op) act {
	a := act{op: op.Kind.Op(), owner: op.Record.Owner, epoch: op.Record.Epoch, at: op.Now.Millis()}
	if op.Kind.IsAdmin() {
		a.by = op.Client
	}
	return a
}

func actOfEntry(e lease.HistoryEntry) act {
	return act{op: e.Op, owner: e.Owner, epoch: e.Epoch, by: e.By, at: e.At.Millis()}
}

// historyChecker checks the stored history of one key.
type historyChecker struct {
	*checkResult
	subject      *subject
	key          string
	entries      []lease.HistoryEntry
	acknowledged map[act][]history.Op
}

func (h historyChecker) wrong(format string, args ...any) {
	last := h.subject.run.Info.Length
	h.violation(Violation{Key: h.key, From: last, Until: last, Text: fmt.Sprintf(format, args...)})
}

// checkOrder compares each entry with its predecessor.
func (h historyChecker) checkOrder() {
	for _, e := range h.entries {
		if e.By != "" && e.Op != lease.OpEvict && e.Op != lease.OpRetire {
			h.wrong("history entry %s names caller %q, but is not an admin operation", entryText(e), e.By)
		}
	}
	for i := 1; i < len(h.entries); i++ {
		before, e := h.entries[i-1], h.entries[i]
		switch {
		case e.Index < before.Index || e.At < before.At:
			h.wrong("the history is out of order: %s follows %s", entryText(e), entryText(before))
		case before.Op == lease.OpRetire: // it removed all previous entries
			if e.Epoch <= before.Epoch || e.Op != lease.OpAcquire && e.Op != lease.OpRetire {
				h.wrong("the history goes from %s to %s: a retired key must resume with a grant at a higher epoch",
					entryText(before), entryText(e))
			}
		case (before.Op == lease.OpEvict || before.Op == lease.OpRelease) && e.Op == lease.OpRenew:
			h.wrong("the history has %s after %s", entryText(e), entryText(before))
		case e.Op == lease.OpAcquire && e.Epoch != before.Epoch+1:
			h.wrong("the history goes from %s to %s: the epoch must increase by one", entryText(before), entryText(e))
		case e.Op != lease.OpAcquire && (e.Epoch != before.Epoch || e.Owner != before.Owner):
			h.wrong("the history has %s within a different grant, %s", entryText(e), entryText(before))
		}
	}
}

// findInvented finds entries that no operation accounts for.
func (h historyChecker) findInvented() {
	used := map[act]int{}
	for _, e := range h.entries {
		if h.subject.grants[h.key].unrecorded && e.Op != lease.OpEvict && e.Op != lease.OpRetire {
			continue // no operations to compare with
		}
		a := actOfEntry(e)
		used[a]++
		if used[a] > len(h.acknowledged[a]) && !h.mayHaveCreated(e) {
			h.wrong("the history has %s, which no operation accounts for", entryText(e))
		}
	}
}

// mayHaveCreated reports whether an indeterminate operation could have created e.
func (h historyChecker) mayHaveCreated(e lease.HistoryEntry) bool {
	return slices.ContainsFunc(h.subject.ops[h.key], func(op history.Op) bool {
		callerMatches := !op.Kind.IsAdmin() || op.Client == e.By
		return indeterminate(op) && mayBe(op, actOfEntry(e)) && callerMatches
	})
}

// mayBe reports whether op requests a.
func mayBe(op history.Op, a act) bool {
	ownerMatches := op.Owner == a.owner || op.Kind.IsAdmin()
	epochMatches := op.Epoch == a.epoch || op.Epoch == 0
	return op.Kind.Op() == a.op && ownerMatches && epochMatches
}

// findMissing finds acknowledged changes that the history should contain but does not.
func (h historyChecker) findMissing() {
	stored := map[act]int{}
	var latest uint64
	for _, e := range h.entries {
		stored[actOfEntry(e)]++
		latest = max(latest, e.Epoch)
	}

	for _, op := range h.subject.ops[h.key] {
		a := actOf(op)
		if !leavesEntry(op) {
			continue
		}
		if stored[a] > 0 {
			stored[a]--
			continue
		}
		if h.trimmed(op, latest) {
			continue
		}
		h.violation(opViolation(fmt.Sprintf("acknowledged, but not in the stored history: %s", model.Describe(op)), op))
	}
}

// trimmed reports whether op's entry may have been removed by a retirement or a retention limit.
func (h historyChecker) trimmed(op history.Op, latest uint64) bool {
	if op.Kind.Op() == lease.OpRetire {
		return false // retirements are stored separately
	}

	// A retirement deletes the earlier entries of its key.
	retiresIt := func(e lease.HistoryEntry) bool { return e.Op == lease.OpRetire && e.Epoch >= op.Record.Epoch }
	if slices.ContainsFunc(h.entries, retiresIt) {
		return true
	}

	// Only the latest grants are retained.
	if op.Record.Epoch+uint64(h.subject.options.RetainedGrants) <= latest {
		return true
	}
	if op.Kind != history.Renew {
		return false
	}

	// Renewals have a limit of their own.
	later := 0
	for _, e := range h.entries {
		if e.Op == lease.OpRenew && e.At.Millis() >= op.Now.Millis() {
			later++
		}
	}
	return later >= h.subject.options.RetainedRenewals
}

// checkFirstEpochs checks that a key without a record starts one above the highest retired epoch.
func (s *subject) checkFirstEpochs(result *checkResult) {
	var base uint64
	has := map[string]bool{} // the keys that have a record
	grants := map[string]int{}
	for _, e := range s.run.Stored {
		if e.Op == lease.OpAcquire {
			grants[e.Key]++
		}
	}

	for _, e := range s.run.Stored {
		if e.Op == lease.OpRetire {
			base = max(base, e.Epoch)
			has[e.Key] = false
			continue
		}
		whole := grants[e.Key] < s.options.RetainedGrants // otherwise its first grant may be trimmed
		createsRecord := e.Op == lease.OpAcquire && !has[e.Key]
		if createsRecord && whole && e.Epoch != base+1 {
			result.violation(Violation{
				Key:   e.Key,
				From:  s.run.Info.Length,
				Until: s.run.Info.Length,
				Text: fmt.Sprintf(
					"a key without a record was granted epoch %d where the highest retired epoch was %d: %s",
					e.Epoch, base, entryText(e)),
			})
		}
		has[e.Key] = true
	}
}

func entryText(e lease.HistoryEntry) string {
	return fmt.Sprintf("%v of epoch %d by %q (index %d, clock %d ms)", e.Op, e.Epoch, e.Owner, e.Index, e.At.Millis())
}
