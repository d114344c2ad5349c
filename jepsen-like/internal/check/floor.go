package check

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// floor checks each key's "floor", the field ForgottenAtEpoch of its record. An owner that calls Forget at epoch 3 sets
// the floor to 3, which tells later owners that the key's data up to that epoch is erased.
//
// So a floor must never decrease, and Retire, which deletes a record, must be rejected for a key with a floor. Only
// RetireWithFloor may delete a record together with its floor.
func floor(s *subject, result *checkResult) {
	checkFinalFloors(s, result)
	for _, key := range s.fullyRecordedKeys {
		responses := floorChecker{grants: s.grants[key], result: result}
		replayInRealTime(s.ops[key], responses.remember, responses.compare)
		checkRejectedRetires(s, key, result)
	}
}

// floorChecker checks the floors in the responses for one key. Once a response has shown floor 3, every operation that
// starts later must show at least 3. Stale reads may show an old floor, so they are skipped.
type floorChecker struct {
	grants  *grants // has the key's Forget and retire requests
	result  *checkResult
	highest history.Op // the operation with the highest floor among those that have returned so far
}

// remember is called when op returns.
func (c *floorChecker) remember(op history.Op) {
	if hasFreshRecord(op) && op.Record.ForgottenAtEpoch > c.highest.Record.ForgottenAtEpoch {
		c.highest = op
	}
}

// compare is called when op starts, and checks the floor in its response.
func (c *floorChecker) compare(op history.Op) {
	if !hasFreshRecord(op) {
		return
	}
	c.result.Examined++
	shownFloor := op.Record.ForgottenAtEpoch
	highestFloor := c.highest.Record.ForgottenAtEpoch
	switch {
	case op.Kind == history.Retire && isAckedChange(op) && shownFloor > 0: // its response has the deleted record
		text := fmt.Sprintf("a plain retire removed a key with a floor: %s", model.Describe(op))
		c.result.violation(opViolation(text, op))
	case shownFloor < highestFloor && !c.retireExplainsDecrease(op):
		text := fmt.Sprintf("floor decreased from %d to %d: %s; then %s",
			highestFloor, shownFloor, model.Describe(c.highest), model.Describe(op))
		c.result.violation(opViolation(text, c.highest, op))
	case shownFloor > op.Record.Epoch:
		text := fmt.Sprintf("floor %d is above epoch %d: %s", shownFloor, op.Record.Epoch, model.Describe(op))
		c.result.violation(opViolation(text, op))
	case shownFloor > 0 && !anyCalledBeforeReturn(c.grants.forgets[shownFloor], op):
		text := fmt.Sprintf("floor advanced to %d without a matching forget: %s", shownFloor, model.Describe(op))
		c.result.violation(opViolation(text, op))
	}
}

// retireExplainsDecrease reports whether op may show a lower floor than c.highest.
//
// Suppose that c.highest showed floor 3, and op shows floor 0 at epoch 6. That is valid only if a RetireWithFloor can
// have deleted the record at epoch 3, 4 or 5, before op returned.
func (c *floorChecker) retireExplainsDecrease(op history.Op) bool {
	epochs := epochsBetween(c.highest.Record.ForgottenAtEpoch, op.Record)
	return c.grants.retirements.mayDiscardFloor(epochs, op.Return)
}

// checkRejectedRetires finds retires that were wrongly rejected as "in use".
//
// The store has two reasons for that response: clients wait for the key, or the key has a floor. The recorded clients
// never wait. So the response is wrong for a RetireWithFloor, and for a Retire before any Forget was sent.
func checkRejectedRetires(s *subject, key string, result *checkResult) {
	var forgets []history.Op
	for _, ops := range s.grants[key].forgets {
		forgets = append(forgets, ops...)
	}
	for _, op := range s.ops[key] {
		if op.Outcome != history.InUse {
			continue
		}
		if op.Kind == history.RetireWithFloor || !anyCalledBeforeReturn(forgets, op) {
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
		epochsSince := epochRange{from: w.Floor, until: r.Epoch}
		if lost && !s.grants[w.Key].retirements.mayDiscardFloor(epochsSince, endOfTime) {
			reported[w.Key] = true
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
