package model

import (
	"cmp"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// explain repeats a failed search, to find the longest order that is valid. It sets r.After to the state at the
// end of that order, and r.Stuck to the responses that the order lacks.
func (r *Result) explain(rules *rules, operations []porcupine.Operation, timeout time.Duration) {
	// With lookahead, the search would give up before the invalid response, and blame the wrong operation.
	r.model = porcupineModel(rules.step)
	_, r.info = porcupine.CheckOperationsVerbose(r.model, operations, timeout)
	var longest []porcupine.Operation
	for _, partition := range r.info.PartialLinearizationsOperations() {
		for _, order := range partition {
			if len(order) > len(longest) {
				longest = order
			}
		}
	}

	// Replay the order to get its final state.
	placed := map[*input]bool{}
	var p position
	for _, op := range longest {
		in := op.Input.(*input)
		placed[in] = true
		p, _ = rules.step(p, in)
	}

	r.After = p.key.String()
	for _, op := range operations {
		if in := op.Input.(*input); in.role == completed && !placed[in] {
			r.Stuck = append(r.Stuck, in.op)
		}
	}
	slices.SortStableFunc(r.Stuck, func(a, b history.Op) int { return cmp.Compare(a.Return, b.Return) })
}
