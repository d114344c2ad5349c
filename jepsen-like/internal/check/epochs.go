package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// epochs checks that each epoch of a key is granted once, to one owner and request, and that none
// is skipped. Fencing tokens are epochs, so they rely on this.
func epochs(s *subject, result *checkResult) {
	for _, key := range slices.Sorted(maps.Keys(s.grants)) {
		e := epochChecker{checkResult: result, subject: s, key: key, grants: s.grants[key]}
		e.checkOwners(s.ops[key])
		e.checkRequests(s.ops[key])
		e.checkOrder(s.ops[key])
		e.findGaps(s.ops[key])
		e.checkHoldersAndRecord(s.run)
	}
}

// epochChecker checks the epochs of one key.
type epochChecker struct {
	*checkResult
	subject *subject
	key     string
	// grants has the first observed owner of each epoch, and the acquires and retirements that may have taken
	// effect.
	grants *grants
}

// checkOwners checks that all responses agree on the owner of each epoch. Here and below, hasFreshRecord() excludes
// stale reads, and responses without the key's record.
func (e epochChecker) checkOwners(ops []history.Op) {
	first := map[uint64]history.Op{}
	for _, op := range ops {
		if !hasFreshRecord(op) {
			continue
		}
		e.Examined++
		epoch := op.Record.Epoch
		before, known := first[epoch]
		switch {
		case !known:
			first[epoch] = op
		case before.Record.Owner != op.Record.Owner:
			text := fmt.Sprintf("epoch %d has two owners: %s; %s", epoch, model.Describe(before), model.Describe(op))
			e.violation(opViolation(text, before, op))
		}
		if op.Kind == history.Acquire && op.Outcome == history.OK && op.Record.Owner != op.Owner {
			e.violation(opViolation(fmt.Sprintf("acquire returned another owner's grant: %s", model.Describe(op)), op))
		}
	}
}

// checkRequests checks that each epoch is granted to only one request.
//
// Several acquires may return the same epoch only if they are retries. Those share a request ID, and at most
// one of them reports a change.
func (e epochChecker) checkRequests(ops []history.Op) {
	firstAcquire := map[uint64]history.Op{}
	for _, op := range ops {
		if op.Kind != history.Acquire || op.Outcome != history.OK {
			continue
		}
		before, known := firstAcquire[op.Record.Epoch]
		switch {
		case !known:
			firstAcquire[op.Record.Epoch] = op
		case before.Changed && op.Changed:
			text := fmt.Sprintf("epoch %d was granted twice: %s; %s",
				op.Record.Epoch, model.Describe(before), model.Describe(op))
			e.violation(opViolation(text, before, op))
		case before.RequestID != op.RequestID || op.RequestID == "":
			text := fmt.Sprintf("epoch %d was granted to two requests: %s; %s",
				op.Record.Epoch, model.Describe(before), model.Describe(op))
			e.violation(opViolation(text, before, op))
		}
	}
}

// checkOrder checks that epochs never decrease, and that a retired one never returns. It compares each response
// with those that returned before its call.
func (e epochChecker) checkOrder(ops []history.Op) {
	// Of the operations that have returned so far, these showed and retired the highest epoch.
	var latest, retired history.Op
	remember := func(op history.Op) {
		if hasFreshRecord(op) && op.Record.Epoch > latest.Record.Epoch {
			latest = op
		}
		if op.Kind.Op() == lease.OpRetire && isAckedChange(op) && op.Record.Epoch > retired.Record.Epoch {
			retired = op
		}
	}
	compare := func(op history.Op) {
		epoch := op.Record.Epoch
		if hasFreshRecord(op) && epoch > 0 && epoch <= retired.Record.Epoch {
			text := fmt.Sprintf("epoch %d was observed after the key was retired: %s; then %s",
				epoch, model.Describe(retired), model.Describe(op))
			e.violation(opViolation(text, retired, op))
		}
		// Epoch 0 means that the key has no record, which is valid if it may have been retired.
		mayHaveNoRecord := epoch == 0 &&
			e.grants.mayBeRetired(epochRange{latest.Record.Epoch, anyEpoch}, op.Return, anyRetire...)
		if hasFreshRecord(op) && epoch < latest.Record.Epoch && !mayHaveNoRecord {
			text := fmt.Sprintf("epoch decreased from %d to %d: %s; then %s",
				latest.Record.Epoch, op.Record.Epoch, model.Describe(latest), model.Describe(op))
			e.violation(opViolation(text, latest, op))
		}
	}
	// This calls compare for each operation, after remember for all that had returned before its call.
	replayInRealTime(ops, remember, compare)
}

// findGaps finds epochs that no acquire accounts for. For example, if only the epochs 3 and 5 were observed, an
// acquire without a response must have been granted 4. Only a key without a record, which is new or was
// retired, may skip epochs.
func (e epochChecker) findGaps(ops []history.Op) {
	previous := uint64(0)
	for _, observed := range slices.Sorted(maps.Keys(e.grants.owner)) {
		// Find the first epoch that needs an acquire. A new or retired key starts just above an epoch at which any key
		// was retired. If that happened at 7, and this key is first seen at 9, only 8 and 9 need one.
		epoch := previous + 1
		if previous == 0 || e.grants.mayBeRetired(epochRange{previous, observed}, endOfTime, anyRetire...) {
			epoch = max(epoch, e.subject.highestStart(observed, previous))
		}
		for ; epoch < observed; epoch++ {
			if !e.grants.mayBeGranted(epoch, anyOwner) {
				e.violation(e.violationAt(ops, epoch,
					fmt.Sprintf("epoch %d was skipped: no acquire accounts for it", epoch)))
				break // report each gap once
			}
		}

		// The observed epoch itself needs an acquire by its owner.
		if owner := e.grants.owner[observed]; !e.grants.mayBeGranted(observed, owner) {
			e.violation(e.violationAt(ops, observed,
				fmt.Sprintf("epoch %d was granted to %q without a matching acquire", observed, owner)))
		}
		previous = observed
	}
}

// violationAt attributes a violation to the first operation that observed epoch or a later one.
func (e epochChecker) violationAt(ops []history.Op, epoch uint64, text string) Violation {
	for _, op := range ops {
		if hasFreshRecord(op) && op.Record.Epoch >= epoch {
			return opViolation(text+": "+model.Describe(op), op)
		}
	}
	return Violation{Key: e.key, Text: text}
}

// checkHoldersAndRecord compares the grants with the epochs that holders believed they had (their "local views"), and
// with the key's record at the end of the run.
func (e epochChecker) checkHoldersAndRecord(run history.Run) {
	holders := map[uint64]string{}
	for _, view := range run.LocalViews {
		if view.Key != e.key {
			continue
		}
		v := Violation{Key: view.Key, From: view.From, Until: view.Until}
		if !e.grants.mayBeGranted(view.Epoch, anyOwner) {
			v.Text = fmt.Sprintf("holder %q reported epoch %d, which was not granted", view.Holder, view.Epoch)
			e.violation(v)
		}
		if other, known := holders[view.Epoch]; known && other != view.Holder {
			v.Text = fmt.Sprintf("holders %q and %q both reported epoch %d", other, view.Holder, view.Epoch)
			e.violation(v)
		}
		holders[view.Epoch] = view.Holder
	}

	for _, r := range run.Records {
		if owner := e.grants.owner[r.Epoch]; r.Key == e.key && r.Epoch > 0 && owner != r.Owner {
			e.violation(Violation{
				Key: r.Key,
				Text: fmt.Sprintf("epoch %d belongs to %q in the final record, but was granted to %q",
					r.Epoch, r.Owner, owner),
			})
		}
	}
}
