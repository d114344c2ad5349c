package model

import (
	"hash/maphash"
	"html"
	"math"

	"github.com/anishathalye/porcupine"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file adapts the [rules] of one key to porcupine, a linearizability checker. Porcupine searches for a valid order
// of the operations by "placing" one after another, and backtracks when the rules allow none to come next.
//
// Porcupine must place every operation. But an "indeterminate" operation, one without a response, may have had no
// effect. To allow for that, the input has an extra operation, endOfHistory, which starts after the last response:
//
//	acquire, with a response   |-----|
//	renew, indeterminate          |------------------->   it never returns, so it can be placed at any later point
//	read, with a response               |----|
//	endOfHistory                              |------->
//
// If the search places the renewal before endOfHistory, it takes effect. After endOfHistory, it has none.

// porcupineOperations builds porcupine's input. responses are the operations with a response, and effects are the
// possible effects of the indeterminate ones.
func porcupineOperations(responses, effects []*input) []porcupine.Operation {
	clients := map[string]int{}
	clientID := func(name string) int {
		if _, known := clients[name]; !known {
			clients[name] = len(clients)
		}
		return clients[name]
	}
	var operations []porcupine.Operation
	lastReturn := int64(0)
	for _, in := range responses {
		lastReturn = max(lastReturn, int64(in.op.Return))
		operations = append(operations, porcupine.Operation{
			ClientId: clientID(in.op.Client),
			Input:    in,
			Output:   in.op.Outcome,
			Call:     int64(in.op.Call),
			Return:   int64(in.op.Return),
		})
	}
	for _, in := range effects {
		operations = append(operations, porcupine.Operation{
			ClientId: clientID(in.op.Client + " (no response)"),
			Input:    in,
			Output:   history.Unknown,
			Call:     int64(in.op.Call),
			Return:   math.MaxInt64,
		})
	}
	return append(operations, porcupine.Operation{
		ClientId: clientID("end of history"),
		Input:    &input{role: endOfHistory},
		Output:   history.OK,
		Call:     lastReturn + 1,
		Return:   math.MaxInt64,
	})
}

// porcupineModel wraps step, which is [rules.step] or [rules.stepWithLookahead], in porcupine's untyped interface.
func porcupineModel(step func(position, *input) (position, bool)) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return position{} },
		Step: func(p, in, _ any) (bool, any) {
			next, ok := step(p.(position), in.(*input))
			return ok, next
		},
		Equal:             func(a, b any) bool { return a.(position).identity() == b.(position).identity() },
		Hash:              func(p any) uint64 { return maphash.Comparable(hashSeed, p.(position).identity()) },
		DescribeOperation: func(in, _ any) string { return in.(*input).describe() },
		// porcupine does not escape states, unlike operations.
		DescribeState: func(p any) string { return html.EscapeString(p.(position).key.String()) },
	}
}

// position is where the search stands after it has placed some operations.
type position struct {
	key          state        // the key's state after those operations
	placed       placedCounts // how many responses they include, for the [lookahead]
	historyEnded bool         // endOfHistory is among them
}

// identity returns the value by which porcupine recognizes a position that it has visited. The key's grants are a
// linked list, which == would compare by address, so only the hash of that list is kept.
func (p position) identity() position {
	p.key.grants = p.key.grants.hashOnly()
	return p
}

// withKey returns p with the key's next state. If the epoch changes, the counts that are per epoch start over.
func (p position) withKey(next state) position {
	if next.epoch != p.key.epoch {
		p.placed = p.placed.inNewEpoch()
	}
	p.key = next
	return p
}

// step returns the position that follows p after one operation, and false if the operation cannot come next.
func (r *rules) step(p position, in *input) (position, bool) {
	switch in.role {
	case endOfHistory:
		p.historyEnded = true
		return p, true
	case indeterminate:
		if p.historyEnded {
			return p, true
		}
		next, ok := r.assumeEffect(p.key, in)
		return p.withKey(next), ok
	default: // the operation has a response
		next, ok := r.applyResponse(p.key, in)
		p = p.withKey(next)
		p.placed = p.placed.with(in.op)
		return p, ok
	}
}

// stepWithLookahead is like step, but speeds up the search: it also rejects an operation after which some remaining
// response could never be placed, such as the grant of epoch 2 while responses with epoch 1 remain.
func (r *rules) stepWithLookahead(p position, in *input) (position, bool) {
	ahead := lookahead{evidence: r.evidence, placed: p.placed, key: p.key}
	if !p.historyEnded && !ahead.allows(in) {
		return p, false
	}
	return r.step(p, in)
}
