package check

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// floor checks the forgotten floors in responses and final records.
func floor(s *subject, f *checkResult) {
	lastFloors(s, f)
	for _, key := range s.keys {
		var highest history.Op
		inOrder(s.ops[key], func(op history.Op) {
			if hasFreshRecord(op) && op.Record.ForgottenAtEpoch > highest.Record.ForgottenAtEpoch {
				highest = op
			}
		}, func(op history.Op) {
			if !hasFreshRecord(op) {
				return
			}
			f.Examined++
			shown := op.Record.ForgottenAtEpoch
			now := removal{highest.Record.ForgottenAtEpoch, anyEpoch}
			if op.Record.Epoch > 0 {
				now.until = op.Record.Epoch
			}
			switch {
			case op.Kind == history.Retire && changed(op) && shown > 0:
				f.violation(opViolation(fmt.Sprintf("a plain retire removed a key with a floor: %s", model.Describe(op)), op))
			case shown < highest.Record.ForgottenAtEpoch && !s.grants[key].retired(now, op.Return, history.RetireWithFloor):
				f.violation(opViolation(fmt.Sprintf("floor decreased from %d to %d: %s; then %s", highest.Record.ForgottenAtEpoch, shown, model.Describe(highest), model.Describe(op)), highest, op))
			case shown > op.Record.Epoch:
				f.violation(opViolation(fmt.Sprintf("floor %d is above epoch %d: %s", shown, op.Record.Epoch, model.Describe(op)), op))
			case shown > 0 && !calledBefore(s.grants[key].forgets[shown], op):
				f.violation(opViolation(fmt.Sprintf("floor advanced to %d without a matching forget: %s", shown, model.Describe(op)), op))
			}
		})
		rejectedForFloor(s, key, f)
	}
}

// rejectedForFloor finds retires that were wrongly rejected as in use. These keys have no waiters,
// so only a floor justifies the rejection.
func rejectedForFloor(s *subject, key string, f *checkResult) {
	var forgets []history.Op
	for _, ops := range s.grants[key].forgets {
		forgets = append(forgets, ops...)
	}
	for _, op := range s.ops[key] {
		if op.Outcome == history.InUse && (op.Kind == history.RetireWithFloor || !calledBefore(forgets, op)) {
			f.violation(opViolation("retire was rejected although no floor prevents it: "+model.Describe(op), op))
		}
	}
}

// lastFloors finds final records whose floor is below that of a watch event from an older epoch.
func lastFloors(s *subject, f *checkResult) {
	records := s.recordsOf()
	reported := map[string]bool{}
	for _, w := range s.run.Watched {
		r, known := records[w.Key]
		lost := known && !reported[w.Key] && w.Epoch < r.Epoch && w.Floor > r.ForgottenAtEpoch
		if lost && !s.grants[w.Key].retired(removal{w.Floor, r.Epoch}, ever, history.RetireWithFloor) {
			reported[w.Key] = true // once
			f.violation(watchViolation(w, "floor decreased to %d in the final record (epoch %d) after %s received %s, floor %d", r.ForgottenAtEpoch, r.Epoch, w.Watcher, eventText(w), w.Floor))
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
