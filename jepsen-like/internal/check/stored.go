package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// storedHistory compares the history that the cluster stores for each key with what the clients have observed:
//
//   - The entries are in a possible order, with the right epochs.
//   - Each entry comes from some operation.
//   - Each acknowledged change, and each grant that a holder has used, has an entry, unless that may have been trimmed.
func storedHistory(s *subject, result *checkResult) {
	if len(s.run.Stored) == 0 {
		if anyChanged(s.run.Ops) || len(s.run.LocalViews) > 0 {
			result.inconclusive("the run has no stored history")
		}
		return
	}

	// Make s.grants include the keys that appear only in the stored history.
	for key := range s.stored {
		s.indexKey(key)
	}
	s.checkFirstEpochs(result)
	// The requests of holders are not recorded, but holders report the epochs that they use.
	reported := reportedGrantsByKey(s.run)
	for _, key := range slices.Sorted(maps.Keys(s.grants)) {
		h := historyChecker{
			checkResult:  result,
			subject:      s,
			key:          key,
			entries:      s.stored[key],
			acknowledged: acknowledgedChanges(s.ops[key]),
		}
		result.Examined += len(h.entries)
		h.checkCallerNames()
		h.checkOrder()
		h.findMissingGrants(reported[key])
		h.findInventedEntries()
		h.findMissingChanges()
	}
}

// acknowledgedChanges groups the operations that must have created an entry by the change that they report.
func acknowledgedChanges(ops []history.Op) map[change][]history.Op {
	byChange := map[change][]history.Op{}
	for _, op := range ops {
		if leavesEntry(op) {
			c := changeOf(op)
			byChange[c] = append(byChange[c], op)
		}
	}
	return byChange
}

// leavesEntry reports whether op creates a history entry: a change, or any successful renewal.
func leavesEntry(op history.Op) bool {
	return isAckedChange(op) || (op.Kind == history.Renew && op.Outcome == history.OK)
}

func anyChanged(ops []history.Op) bool {
	return slices.ContainsFunc(ops, isAckedChange)
}

// change describes a mutation by the fields that both a history entry and a response have, so that the two can
// be matched. It is not unique: two renewals in one millisecond are equal. So the checks compare counts.
type change struct {
	op    lease.Op
	owner string
	epoch uint64
	by    string // the caller of an admin operation
	at    int64  // milliseconds of the cluster clock
}

func changeOf(op history.Op) change {
	c := change{op: op.Kind.Op(), owner: op.Record.Owner, epoch: op.Record.Epoch, at: op.Now.Millis()}
	if op.Kind.IsAdmin() {
		c.by = op.Client
	}
	return c
}

func changeOfEntry(e lease.HistoryEntry) change {
	return change{op: e.Op, owner: e.Owner, epoch: e.Epoch, by: e.By, at: e.At.Millis()}
}

// historyChecker checks the stored history of one key.
type historyChecker struct {
	*checkResult
	subject      *subject
	key          string
	entries      []lease.HistoryEntry
	acknowledged map[change][]history.Op // the operations whose responses report each change
}

// report adds a violation. It is dated at the end of the run, when the history was read.
func (h historyChecker) report(format string, args ...any) {
	last := h.subject.run.Info.Length
	h.violation(Violation{Key: h.key, From: last, Until: last, Text: fmt.Sprintf(format, args...)})
}

// checkCallerNames checks that only the entries of admin operations name their caller.
func (h historyChecker) checkCallerNames() {
	for _, e := range h.entries {
		if e.By != "" && !isAdminEntry(e) {
			h.report("history entry %s names caller %q, but is not an admin operation", entryText(e), e.By)
		}
	}
}

// checkOrder compares each entry with its predecessor.
func (h historyChecker) checkOrder() {
	for i := 1; i < len(h.entries); i++ {
		previous, e := h.entries[i-1], h.entries[i]
		renewalsAreOver := previous.Op == lease.OpEvict || previous.Op == lease.OpRelease
		sameGrant := e.Epoch == previous.Epoch && e.Owner == previous.Owner
		switch {
		case e.Index < previous.Index || e.At < previous.At:
			h.report("the history is out of order: %s follows %s", entryText(e), entryText(previous))
		case previous.Op == lease.OpRetire:
			// Normally a grant comes next. But "retire, acquire, retire" is stored as "retire, retire", because the
			// second retirement deletes the grant's entry.
			if e.Epoch <= previous.Epoch || (e.Op != lease.OpAcquire && e.Op != lease.OpRetire) {
				h.report("the history goes from %s to %s: a retired key must resume with a grant at a higher epoch",
					entryText(previous), entryText(e))
			}
		case renewalsAreOver && e.Op == lease.OpRenew:
			h.report("the history has %s after %s", entryText(e), entryText(previous))
		case e.Op == lease.OpAcquire && e.Epoch != previous.Epoch+1:
			h.report("the history goes from %s to %s: the epoch must increase by one", entryText(previous), entryText(e))
		case e.Op != lease.OpAcquire && !sameGrant:
			h.report("the history has %s within a different grant, %s", entryText(e), entryText(previous))
		}
	}
}

// isAdminEntry reports whether e comes from an administrator's operation.
func isAdminEntry(e lease.HistoryEntry) bool { return e.Op == lease.OpEvict || e.Op == lease.OpRetire }

// findInventedEntries finds entries that no operation accounts for.
func (h historyChecker) findInventedEntries() {
	entriesSeen := map[change]int{}
	for _, e := range h.entries {
		if h.subject.grants[h.key].unrecorded && !isAdminEntry(e) {
			continue // holders use this key, and their requests are not recorded
		}
		c := changeOfEntry(e)
		entriesSeen[c]++
		if entriesSeen[c] > len(h.acknowledged[c]) && !h.mayHaveCreated(e) {
			h.report("the history has %s, which no operation accounts for", entryText(e))
		}
	}
}

// mayHaveCreated reports whether e can come from a request whose response never arrived.
func (h historyChecker) mayHaveCreated(e lease.HistoryEntry) bool {
	return slices.ContainsFunc(h.subject.ops[h.key], func(op history.Op) bool {
		callerMatches := !op.Kind.IsAdmin() || op.Client == e.By
		return indeterminate(op) && requestsChange(op, changeOfEntry(e)) && callerMatches
	})
}

// requestsChange reports whether op asks for the change c. An admin operation names no owner, and an acquire or
// a retirement names no epoch.
func requestsChange(op history.Op, c change) bool {
	ownerMatches := op.Owner == c.owner || op.Kind.IsAdmin()
	epochMatches := op.Epoch == c.epoch || op.Epoch == 0
	return op.Kind.Op() == c.op && ownerMatches && epochMatches
}

// findMissingChanges finds acknowledged changes that the history should contain but does not.
func (h historyChecker) findMissingChanges() {
	unmatched := map[change]int{} // counts the entries that no operation has been matched with yet
	for _, e := range h.entries {
		unmatched[changeOfEntry(e)]++
	}

	for _, op := range h.subject.ops[h.key] {
		c := changeOf(op)
		if !leavesEntry(op) {
			continue
		}
		if unmatched[c] > 0 {
			unmatched[c]--
			continue
		}
		if h.subject.mayBeTrimmed(h.key, c) {
			continue
		}
		h.violation(opViolation(fmt.Sprintf("acknowledged, but not in the stored history: %s", model.Describe(op)), op))
	}
}

// mayBeTrimmed reports whether the entry for c may have been removed by a retirement or a retention limit.
func (s *subject) mayBeTrimmed(key string, c change) bool {
	if c.op == lease.OpRetire {
		return false // retirements are stored separately
	}
	return s.isRetiredSince(key, c) || s.isBeyondRetainedGrants(key, c) || s.isBeyondRetainedRenewals(key, c)
}

// isRetiredSince reports whether key was retired after c. That deletes the key's record and its earlier entries.
func (s *subject) isRetiredSince(key string, c change) bool {
	return slices.ContainsFunc(s.stored[key], func(e lease.HistoryEntry) bool {
		return e.Op == lease.OpRetire && e.Epoch >= c.epoch
	})
}

// isBeyondRetainedGrants reports whether the epoch of c is too old to be kept. At epoch 20, with 16 retained grants,
// epochs up to 4 are gone.
func (s *subject) isBeyondRetainedGrants(key string, c change) bool {
	var latestEpoch uint64
	for _, e := range s.stored[key] {
		latestEpoch = max(latestEpoch, e.Epoch)
	}
	return c.epoch+uint64(s.options.RetainedGrants) <= latestEpoch
}

// isBeyondRetainedRenewals reports whether c is a renewal that later renewals have displaced.
func (s *subject) isBeyondRetainedRenewals(key string, c change) bool {
	if c.op != lease.OpRenew {
		return false
	}
	laterRenewals := 0
	for _, e := range s.stored[key] {
		if e.Op == lease.OpRenew && e.At.Millis() >= c.at {
			laterRenewals++
		}
	}
	return laterRenewals >= s.options.RetainedRenewals
}

// checkFirstEpochs checks the epoch at which a new or retired key starts. The cluster remembers only the highest epoch
// at which it has retired any key. If that is 7, every key without a record must start at 8, so that no epoch repeats.
func (s *subject) checkFirstEpochs(result *checkResult) {
	var highestRetiredEpoch uint64    // the highest epoch at which any key has been retired so far
	hasRecordNow := map[string]bool{} // the keys that have a record
	grantCounts := map[string]int{}
	for _, e := range s.run.Stored {
		if e.Op == lease.OpAcquire {
			grantCounts[e.Key]++
		}
	}

	for _, e := range s.run.Stored {
		if e.Op == lease.OpRetire {
			highestRetiredEpoch = max(highestRetiredEpoch, e.Epoch)
			hasRecordNow[e.Key] = false
			continue
		}
		// If the history was trimmed, its oldest grant need not be the key's first.
		noneTrimmed := grantCounts[e.Key] < s.options.RetainedGrants
		createsRecord := e.Op == lease.OpAcquire && !hasRecordNow[e.Key]
		if createsRecord && noneTrimmed && e.Epoch != highestRetiredEpoch+1 {
			result.violation(Violation{
				Key:   e.Key,
				From:  s.run.Info.Length,
				Until: s.run.Info.Length,
				Text: fmt.Sprintf(
					"a key without a record was granted epoch %d where the highest retired epoch was %d: %s",
					e.Epoch, highestRetiredEpoch, entryText(e)),
			})
		}
		hasRecordNow[e.Key] = true
	}
}

func entryText(e lease.HistoryEntry) string {
	return fmt.Sprintf("%v of epoch %d by %q (index %d, clock %d ms)", e.Op, e.Epoch, e.Owner, e.Index, e.At.Millis())
}
