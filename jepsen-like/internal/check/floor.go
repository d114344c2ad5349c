package check

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// floor checks the forgotten floors in responses and final records. A key's floor is the last epoch
// at which its owner called Forget. Only a retirement that explicitly drops the floor may lower it.
func floor(s *subject, result *checkResult) {
	lastFloors(s, result)
	for _, key := range s.keys {
		var highest history.Op
		remember := func(op history.Op) {
			if hasFreshRecord(op) && op.Record.ForgottenAtEpoch > highest.Record.ForgottenAtEpoch {
				highest = op
			}
		}
		compare := func(op history.Op) {
			if !hasFreshRecord(op) {
				return
			}
			result.Examined++
			shown := op.Record.ForgottenAtEpoch
			since := removalBefore(highest.Record.ForgottenAtEpoch, op.Record)
			decreased := shown < highest.Record.ForgottenAtEpoch
			switch {
			case op.Kind == history.Retire && changed(op) && shown > 0:
				text := fmt.Sprintf("a plain retire removed a key with a floor: %s", model.Describe(op))
				result.violation(opViolation(text, op))
			case decreased && !s.grants[key].retired(since, op.Return, history.RetireWithFloor):
				text := fmt.Sprintf("floor decreased from %d to %d: %s; then %s",
					highest.Record.ForgottenAtEpoch, shown, model.Describe(highest), model.Describe(op))
				result.violation(opViolation(text, highest, op))
			case shown > op.Record.Epoch:
				text := fmt.Sprintf("floor %d is above epoch %d: %s", shown, op.Record.Epoch, model.Describe(op))
				result.violation(opViolation(text, op))
			case shown > 0 && !calledBefore(s.grants[key].forgets[shown], op):
				text := fmt.Sprintf("floor advanced to %d without a matching forget: %s", shown, model.Describe(op))
				result.violation(opViolation(text, op))
			}
		}
		inOrder(s.ops[key], remember, compare)
		rejectedForFloor(s, key, result)
	}
}

// rejectedForFloor finds retires that were wrongly rejected as in use. These keys have no waiters,
// so only a floor justifies the rejection.
func rejectedForFloor(s *subject, key string, result *checkResult) {
	var forgets []history.Op
	for _, ops := range s.grants[key].forgets {
		forgets = append(forgets, ops...)
	}
	for _, op := range s.ops[key] {
		if op.Outcome == history.InUse && (op.Kind == history.RetireWithFloor || !calledBefore(forgets, op)) {
			result.violation(opViolation("retire was rejected although no floor prevents it: "+model.Describe(op), op))
		}
	}
}

// lastFloors finds final records whose floor is below that of a watch event from an older epoch.
func lastFloors(s *subject, result *checkResult) {
	records := s.recordsOf()
	reported := map[string]bool{}
	for _, w := range s.run.Watched {
		r, known := records[w.Key]
		if !known || reported[w.Key] {
			continue
		}
		lost := w.Epoch < r.Epoch && w.Floor > r.ForgottenAtEpoch
		if lost && !s.grants[w.Key].retired(removal{w.Floor, r.Epoch}, ever, history.RetireWithFloor) {
			reported[w.Key] = true // once
			result.violation(watchViolation(w,
				"floor decreased to %d in the final record (epoch %d) after %s received %s, floor %d",
				r.ForgottenAtEpoch, r.Epoch, w.Watcher, eventText(w), w.Floor))
		}
	}
}

// calledBefore reports whether any of ops was called before op returned.
func calledBefore(ops []history.Op, op history.Op) bool {
	for _, o := range ops {
		if o.Call <= op.Return {
			return true
		}
	}
	return false
}
