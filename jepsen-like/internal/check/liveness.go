package check

import (
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// liveness checks that each node served requests again soon after faults were healed. The run has a [history.Recovery]
// for each node and each healing:
//
//	Healed  when the faults ended
//	Served  when the node had served both a read and a write since then; negative if it never did
func liveness(s *subject, result *checkResult) {
	var took []time.Duration
	for _, r := range s.run.Recoveries {
		result.Examined++
		if r.Served < 0 {
			result.violation(Violation{
				From:  r.Healed,
				Until: max(r.Healed, s.run.Info.Length),
				Text:  fmt.Sprintf("node %q did not recover after faults healed at %v", r.Node, brief(r.Healed)),
			})
			continue
		}
		took = append(took, r.Served-r.Healed)
		if !servedBy(s.run.Ops, r) {
			result.violation(Violation{
				From:  r.Healed,
				Until: r.Served,
				Text: fmt.Sprintf("node %q has a recovery at %v, but no read and write since %v confirm it",
					r.Node, brief(r.Served), brief(r.Healed)),
			})
		}
		if bound := s.options.Recovery; bound > 0 && r.Served-r.Healed > bound {
			result.violation(Violation{
				From:  r.Healed,
				Until: r.Served,
				Text: fmt.Sprintf("node %q took %v to recover after faults healed at %v; the limit is %v",
					r.Node, brief(r.Served-r.Healed), brief(r.Healed), bound),
			})
		}
	}

	switch {
	case len(took) > 0:
		slices.Sort(took)
		result.note("longest %v, median %v",
			took[len(took)-1].Round(time.Millisecond), took[len(took)/2].Round(time.Millisecond))
	case result.Examined == 0 && len(s.run.Faults) > 0:
		result.inconclusive("faults were injected, but no recovery was measured")
	}
}

// servedBy confirms r from the recorded operations: the node must have served a read and a write between
// r.Healed and r.Served. If the run does not record which node served what, it returns true.
func servedBy(ops []history.Op, r history.Recovery) bool {
	var anyNodeNamed, read, written bool
	for _, op := range ops {
		if op.Node != "" {
			anyNodeNamed = true
		}
		duringRecovery := op.Call >= r.Healed && op.Return <= r.Served
		served := op.Node == r.Node && hasFreshRecord(op) // a result or a rejection, but not a stale read
		if !served || !duringRecovery {
			continue
		}
		if op.Kind == history.Get {
			read = true
		} else {
			written = true
		}
	}
	return !anyNodeNamed || (read && written)
}
