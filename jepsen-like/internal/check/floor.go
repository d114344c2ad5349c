package check

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// floor is the checker for ForgottenAtEpoch, a key's "floor", in the responses and in the records at the end of the
// run. A key's floor is the last epoch at which its owner called Forget. It tells later owners which data is erased, so
// it must never decrease.
//
// The exception is RetireWithFloor, which deletes the record and its floor. A plain Retire must be rejected for
// a key with a floor.
func floor(s *subject, result *checkResult) {
	checkFinalFloors(s, result)
	for _, key := range s.fullyRecordedKeys {
		// Once a response has shown floor 3, every operation that starts later must show at least 3. So
		// replayInRealTime goes through the run in time order: it calls compare when an operation starts, and remember
		// when one returns. highest is thus the response with the highest floor so far.
		//
		// Stale reads may show an old floor, so hasFreshRecord excludes them.
		var highest history.Op
		remember := func(op history.Op) {
			if hasFreshRecord(op) && op.Record.ForgottenAtEpoch > highest.Record.ForgottenAtEpoch {
				highest = op
			}
		}
		// compare checks four rules: a plain Retire deletes no floor, the floor does not decrease, it does not exceed
		// the epoch, and it comes from a Forget.
		compare := func(op history.Op) {
			if !hasFreshRecord(op) {
				return
			}
			result.Examined++
			shownFloor := op.Record.ForgottenAtEpoch
			// Suppose that highest showed floor 3, and op shows floor 0 at epoch 6. That is valid only if a
			// RetireWithFloor can have deleted the record at epoch 3, 4 or 5 (epochsSince), before op returned.
			epochsSince := epochsBetween(highest.Record.ForgottenAtEpoch, op.Record)
			decreased := shownFloor < highest.Record.ForgottenAtEpoch
			switch {
			case op.Kind == history.Retire && isAckedChange(op) && shownFloor > 0:
				text := fmt.Sprintf("a plain retire removed a key with a floor: %s", model.Describe(op))
				result.violation(opViolation(text, op))
			case decreased && !s.grants[key].retirements.mayDiscardFloor(epochsSince, op.Return):
				text := fmt.Sprintf("floor decreased from %d to %d: %s; then %s",
					highest.Record.ForgottenAtEpoch, shownFloor, model.Describe(highest), model.Describe(op))
				result.violation(opViolation(text, highest, op))
			case shownFloor > op.Record.Epoch:
				text := fmt.Sprintf("floor %d is above epoch %d: %s", shownFloor, op.Record.Epoch, model.Describe(op))
				result.violation(opViolation(text, op))
			case shownFloor > 0 && !anyCalledBeforeReturn(s.grants[key].forgets[shownFloor], op):
				text := fmt.Sprintf("floor advanced to %d without a matching forget: %s", shownFloor, model.Describe(op))
				result.violation(opViolation(text, op))
			}
		}
		replayInRealTime(s.ops[key], remember, compare)
		checkRejectedRetires(s, key, result)
	}
}

// checkRejectedRetires finds retires that were wrongly rejected as "in use". The store says that if clients are queued
// for the key, which the recorded clients never are, or if the key has a floor. So the rejection is wrong for a
// RetireWithFloor, which ignores floors, and for a Retire before any Forget was sent.
func checkRejectedRetires(s *subject, key string, result *checkResult) {
	var forgets []history.Op
	for _, ops := range s.grants[key].forgets {
		forgets = append(forgets, ops...)
	}
	for _, op := range s.ops[key] {
		if op.Outcome == history.InUse && (op.Kind == history.RetireWithFloor || !anyCalledBeforeReturn(forgets, op)) {
			result.violation(opViolation("retire was rejected although no floor prevents it: "+model.Describe(op), op))
		}
	}
}

// checkFinalFloors finds floors that were lost by the end of the run. For example, a watcher saw floor 3 at epoch 4,
// but the key ends at epoch 6 with floor 0, and no RetireWithFloor can have deleted it in between.
func checkFinalFloors(s *subject, result *checkResult) {
	records := s.finalRecords()
	reported := map[string]bool{}
	for _, w := range s.run.Watched {
		r, known := records[w.Key]
		if !known || reported[w.Key] {
			continue
		}
		// Only a lower epoch proves that the watcher's entry is older than the final record. At the same epoch, the
		// Forget may have come after the final records were read.
		lost := w.Epoch < r.Epoch && w.Floor > r.ForgottenAtEpoch
		if lost && !s.grants[w.Key].retirements.mayDiscardFloor(epochRange{w.Floor, r.Epoch}, endOfTime) {
			reported[w.Key] = true // once
			result.violation(watchViolation(w,
				"floor decreased to %d in the final record (epoch %d) after %s received %s, floor %d",
				r.ForgottenAtEpoch, r.Epoch, w.Watcher, eventText(w), w.Floor))
		}
	}
}

// anyCalledBeforeReturn reports whether any of ops was called before op returned.
func anyCalledBeforeReturn(ops []history.Op, op history.Op) bool {
	for _, o := range ops {
		if o.Call <= op.Return {
			return true
		}
	}
	return false
}
