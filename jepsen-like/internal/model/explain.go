package model

import (
	"cmp"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// explain finds out where a history that is not linearizable goes wrong. It repeats the failed search, to get the
// longest valid order of some of the operations. It sets r.After to the key's state at the end of that order, and
// r.Stuck to the responses that could not be added to it.
func (r *Result) explain(rules *rules, operations []porcupine.Operation, timeout time.Duration) {
	// Use step instead of stepWithLookahead, which abandons an order as soon as it foresees a problem. The order would
	// then end before the invalid response, and the wrong operation would get the blame.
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
	var p position // p.key is the key's state
	for _, op := range longest {
		in := op.Input.(*input)
		placed[in] = true
		p, _ = rules.step(p, in)
	}

	r.After = p.key.String()
	for _, op := range operations {
		in := op.Input.(*input)
		hasResponse := in.role == completed
		if hasResponse && !placed[in] {
			r.Stuck = append(r.Stuck, in.op)
		}
	}
	slices.SortStableFunc(r.Stuck, func(a, b history.Op) int { return cmp.Compare(a.Return, b.Return) })
}
