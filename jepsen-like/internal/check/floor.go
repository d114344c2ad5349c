package check

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// floor looks at the forgotten floors that were shown, and at those of the last records.
func floor(s *subject, f *checkResult) {
	lastFloors(s, f)
	for _, key := range s.keys {
		var highest history.Op
		inOrder(s.ops[key], func(op history.Op) {
			if results(op) && op.Record.ForgottenAtEpoch > highest.Record.ForgottenAtEpoch {
				highest = op
			}
		}, func(op history.Op) {
			if !results(op) {
				return
			}
			f.Looked++
			shown := op.Record.ForgottenAtEpoch
			now := removal{highest.Record.ForgottenAtEpoch, anyEpoch}
			if op.Record.Epoch > 0 {
				now.until = op.Record.Epoch
			}
			switch {
			case op.Kind == history.Retire && changed(op) && shown > 0:
				f.violation(by(fmt.Sprintf("a key was retired with its floor, which nobody asked for: %s", model.Describe(op)), op))
			case shown < highest.Record.ForgottenAtEpoch && !s.grants[key].retired(now, op.Return, history.RetireWithFloor):
				f.violation(by(fmt.Sprintf("the floor went back from %d to %d: %s; and after it %s", highest.Record.ForgottenAtEpoch, shown, model.Describe(highest), model.Describe(op)), highest, op))
			case shown > op.Record.Epoch:
				f.violation(by(fmt.Sprintf("the floor %d is above the epoch %d: %s", shown, op.Record.Epoch, model.Describe(op)), op))
			case shown > 0 && !asked(s.grants[key].forgets[shown], op):
				f.violation(by(fmt.Sprintf("the floor moved to %d, and nobody with that epoch can have asked for it: %s", shown, model.Describe(op)), op))
			}
		})
		rejectedForFloor(s, key, f)
	}
}

// rejectedForFloor looks for keys that were not retired for a floor that nobody can have set, or for one
// that did not matter. Nobody waits for these keys.
func rejectedForFloor(s *subject, key string, f *checkResult) {
	var forgets []history.Op
	for _, ops := range s.grants[key].forgets {
		forgets = append(forgets, ops...)
	}
	for _, op := range s.ops[key] {
		if op.Outcome == history.InUse && (op.Kind == history.RetireWithFloor || !asked(forgets, op)) {
			f.violation(by("a key was not retired, for a floor that nobody can have set or that does not matter: "+model.Describe(op), op))
		}
	}
}

// lastFloors looks for last records with a lower floor than a watcher was told of an
// earlier epoch, which came before.
func lastFloors(s *subject, f *checkResult) {
	records := s.recordsOf()
	told := map[string]bool{}
	for _, w := range s.run.Watched {
		r, known := records[w.Key]
		lost := known && !told[w.Key] && w.Epoch < r.Epoch && w.Floor > r.ForgottenAtEpoch
		if lost && !s.grants[w.Key].retired(removal{w.Floor, r.Epoch}, ever, history.RetireWithFloor) {
			told[w.Key] = true // once
			f.violation(heard(w, "the floor went back to %d in the last record, of epoch %d, after %s was told %s, floor %d", r.ForgottenAtEpoch, r.Epoch, w.Watcher, toldText(w), w.Floor))
		}
	}
}

// asked reports whether one of ops was asked before op was answered.
func asked(ops []history.Op, op history.Op) bool {
	for _, o := range ops {
		if o.Call <= op.Return {
			return true
		}
	}
	return false
}
