package check

import (
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// liveness checks the nodes' recovery times.
func liveness(s *subject, f *checkResult) {
	var took []time.Duration
	for _, r := range s.run.Recoveries {
		f.Examined++
		if r.Served < 0 {
			f.violation(Violation{From: r.Healed, Until: max(r.Healed, s.run.Info.Length), Text: fmt.Sprintf("node %q did not recover after faults healed at %v", r.Node, brief(r.Healed))})
			continue
		}
		took = append(took, r.Served-r.Healed)
		if !servedBy(s.run.Ops, r) {
			f.violation(Violation{From: r.Healed, Until: r.Served, Text: fmt.Sprintf("node %q has a recovery at %v, but no read and write since %v confirm it", r.Node, brief(r.Served), brief(r.Healed))})
		}
		if bound := s.options.Recovery; bound > 0 && r.Served-r.Healed > bound {
			f.violation(Violation{From: r.Healed, Until: r.Served, Text: fmt.Sprintf("node %q took %v to recover after faults healed at %v; the limit is %v", r.Node, brief(r.Served-r.Healed), brief(r.Healed), bound)})
		}
	}
	switch {
	case len(took) > 0:
		slices.Sort(took)
		f.note("longest %v, median %v", took[len(took)-1].Round(time.Millisecond), took[len(took)/2].Round(time.Millisecond))
	case f.Examined == 0 && len(s.run.Faults) > 0:
		f.unknown("faults were injected, but no recovery was measured")
	}
}

// servedBy reports whether a recorded read and write confirm r. It returns true if no operation
// names a node.
func servedBy(ops []history.Op, r history.Recovery) bool {
	var named, read, written bool
	for _, op := range ops {
		named = named || op.Node != ""
		if op.Node == r.Node && hasFreshRecord(op) && op.Call >= r.Healed && op.Return <= r.Served {
			read, written = read || op.Kind == history.Get, written || op.Kind != history.Get
		}
	}
	return !named || read && written
}
