package model

import (
	"cmp"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// withoutLookahead returns a copy of the rules that does not abandon hopeless orders early. With lookahead, the
// search gives up before it reaches the invalid response, so a report would blame the wrong operation.
func (r *rules) withoutLookahead() *rules {
	plain := *r
	plain.lookahead = false
	return &plain
}

// explain repeats a failed search, to find the longest order that is valid. It sets r.After to the state at the
// end of that order, and r.Stuck to the responses that the order lacks.
func (r *Result) explain(rules *rules, operations []porcupine.Operation, timeout time.Duration) {
	r.model = rules.porcupineModel()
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
	s := initial()
	for _, op := range longest {
		in := op.Input.(*input)
		placed[in] = true
		s, _ = rules.step(s, in)
	}

	r.After = s.String()
	for _, op := range operations {
		if in := op.Input.(*input); in.role == completed && !placed[in] {
			r.Stuck = append(r.Stuck, in.op)
		}
	}
	slices.SortStableFunc(r.Stuck, func(a, b history.Op) int { return cmp.Compare(a.Return, b.Return) })
}
