package model

import (
	"hash/maphash"
	"html"
	"math"

	"github.com/anishathalye/porcupine"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file adapts the [rules] to porcupine, which searches for a valid order by placing one operation after another.
//
// Porcupine must place every operation, but an indeterminate one (without a response) may have had no effect. So it
// gets a return at the end of time, and a marker follows the last response. Whatever is placed after that marker has no
// effect.

// porcupineOperations builds porcupine's input from the responses, and the possible effects of indeterminate
// operations.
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
	key          state
	placed       placedCounts
	historyEnded bool // the marker has been placed
}

// identity returns the value by which porcupine recognizes a position that it has visited.
func (p position) identity() position {
	p.key.grants = p.key.grants.hashOnly()
	return p
}

// withKey returns p with the key's next state.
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
	default:
		next, ok := r.applyResponse(p.key, in)
		p = p.withKey(next)
		p.placed = p.placed.with(in.op)
		return p, ok
	}
}

// stepWithLookahead is like step, but also rejects an operation that would leave some response without a valid place.
func (r *rules) stepWithLookahead(p position, in *input) (position, bool) {
	ahead := lookahead{evidence: r.evidence, placed: p.placed, key: p.key}
	if !p.historyEnded && !ahead.allows(in) {
		return p, false
	}
	return r.step(p, in)
}
