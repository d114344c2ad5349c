package report

import (
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// Counts reports whether op is included in statistics. After each phase of faults, clients named "probe-NODE"
// retry until their node serves again. They are left out, because they would distort the success rate.
func Counts(op history.Op) bool { return !strings.HasPrefix(op.Client, "probe-") }

// Completed reports whether outcome is a definite result, including a rejection.
func Completed(outcome history.Outcome) bool {
	switch outcome {
	case history.OK, history.Held, history.Lost, history.InUse, history.Invalid, history.Exhausted:
		return true
	default:
		return false
	}
}

// Percent formats n/all, or a dash if all is 0. It rounds down, so 100% is exact.
func Percent(n, all int) string {
	if all == 0 {
		return "–"
	}
	return fmt.Sprintf("%d.%d%%", 100*n/all, 1000*n/all%10)
}

// withoutProbes returns the operations for which [Counts] is true.
func withoutProbes(ops []history.Op) []history.Op {
	var some []history.Op
	for _, op := range ops {
		if Counts(op) {
			some = append(some, op)
		}
	}
	return some
}
