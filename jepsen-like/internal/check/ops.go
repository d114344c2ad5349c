package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// replayInRealTime lets a checker compare each operation with those that certainly preceded it. It calls
// compare for each operation, in call order. Before that, it has called remember once for every operation that
// had returned by then.
func replayInRealTime(ops []history.Op, remember, compare func(history.Op)) {
	returns := byReturn(ops)
	for _, op := range byCall(ops) {
		for len(returns) > 0 && returns[0].Return < op.Call {
			remember(returns[0])
			returns = returns[1:]
		}
		compare(op)
	}
}

func byCall(ops []history.Op) []history.Op {
	return slices.SortedStableFunc(slices.Values(ops), func(a, b history.Op) int { return cmp.Compare(a.Call, b.Call) })
}

func byReturn(ops []history.Op) []history.Op {
	return slices.SortedStableFunc(slices.Values(ops), func(a, b history.Op) int {
		return cmp.Compare(a.Return, b.Return)
	})
}

// span is the time from the earliest call to the latest return of ops.
func span(ops ...history.Op) (from, until time.Duration) {
	from, until = ops[0].Call, ops[0].Return
	for _, op := range ops[1:] {
		from = min(from, op.Call)
		until = max(until, op.Return)
	}
	return from, until
}

// opViolation returns a violation that involves ops.
func opViolation(text string, ops ...history.Op) Violation {
	v := Violation{Key: ops[0].Key, Text: text}
	v.From, v.Until = span(ops...)
	for _, op := range ops {
		if op.ID > 0 { // 0 is not a client operation
			v.Ops = append(v.Ops, op.ID)
		}
	}
	return v
}

// brief rounds d to 0.1 ms, unless the result would be zero.
func brief(d time.Duration) time.Duration {
	if rounded := d.Round(time.Millisecond / 10); rounded != 0 {
		return rounded
	}
	return d
}
