package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// noRecord is the epoch of a key that was never granted, or that an operator has retired (deleted).
const noRecord uint64 = 0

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
	var shown highWater   // among all responses
	var retired highWater // among acknowledged retirements
	onReturn := func(op history.Op) {
		if hasFreshRecord(op) {
			shown.raise(op)
		}
		if op.Kind.Op() == lease.OpRetire && isAckedChange(op) {
			retired.raise(op)
		}
	}
	onCall := func(op history.Op) {
		if hasFreshRecord(op) {
			e.checkNotRetired(op, retired)
			e.checkNotDecreased(op, shown)
		}
	}
	replayInRealTime(ops, onReturn, onCall)
}

// highWater is the highest epoch so far, and the first operation that returned it.
type highWater struct {
	epoch uint64
	op    history.Op
}

func (h *highWater) raise(op history.Op) {
	if op.Record.Epoch > h.epoch {
		*h = highWater{epoch: op.Record.Epoch, op: op}
	}
}

func (e epochChecker) checkNotRetired(op history.Op, retired highWater) {
	if epoch := op.Record.Epoch; epoch != noRecord && epoch <= retired.epoch {
		text := fmt.Sprintf("epoch %d was observed after the key was retired: %s; then %s",
			epoch, model.Describe(retired.op), model.Describe(op))
		e.violation(opViolation(text, retired.op, op))
	}
}

func (e epochChecker) checkNotDecreased(op history.Op, shown highWater) {
	epoch := op.Record.Epoch
	if epoch == noRecord && e.grants.retirements.possibleIn(epochsFrom(shown.epoch), op.Return) {
		return // a retirement may have deleted the record since it was shown
	}
	if epoch < shown.epoch {
		text := fmt.Sprintf("epoch decreased from %d to %d: %s; then %s",
			shown.epoch, epoch, model.Describe(shown.op), model.Describe(op))
		e.violation(opViolation(text, shown.op, op))
	}
}

// findGaps finds epochs that no acquire accounts for. For example, if only the epochs 3 and 5 were observed, an
// acquire without a response must have been granted 4.
func (e epochChecker) findGaps(ops []history.Op) {
	previous := noRecord
	for _, observed := range slices.Sorted(maps.Keys(e.grants.owner)) {
		gap := e.unobservedEpochs(previous, observed)
		for epoch := gap.from; epoch < gap.until; epoch++ {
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

// unobservedEpochs returns the epochs that the key must have had between two observed ones: normally, all of them.
//
// The exception is a key that had no record, because it was new or retired. Once the cluster has retired any key at
// epoch 7, such keys start at 8. If this key is then seen at 9, only 8 is unobserved, not 1 to 8.
func (e epochChecker) unobservedEpochs(previous, next uint64) epochRange {
	between := epochRange{from: previous + 1, until: next}
	mayHaveLackedRecord := previous == noRecord ||
		e.grants.retirements.possibleIn(epochRange{from: previous, until: next}, endOfTime)
	if mayHaveLackedRecord {
		between.from = max(between.from, e.subject.bases.highestStartUpTo(next))
	}
	return between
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
		if owner := e.grants.owner[r.Epoch]; r.Key == e.key && r.Epoch != noRecord && owner != r.Owner {
			e.violation(Violation{
				Key: r.Key,
				Text: fmt.Sprintf("epoch %d belongs to %q in the final record, but was granted to %q",
					r.Epoch, r.Owner, owner),
			})
		}
	}
}
