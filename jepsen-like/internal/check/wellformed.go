package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// wellFormed checks that the history has no missing, duplicate or malformed entries. The other
// checkers rely on that.
func wellFormed(s *subject, result *checkResult) {
	operations(s.run, result)
	for _, view := range s.run.LocalViews {
		result.Examined++
		validInterval := view.From >= 0 && view.Until > view.From
		if !validInterval || view.Epoch == 0 || view.Holder == "" {
			result.violation(Violation{
				Key:   view.Key,
				From:  view.From,
				Until: view.Until,
				Text: fmt.Sprintf("invalid local view: holder %q, epoch %d, from %v to %v",
					view.Holder, view.Epoch, view.From, view.Until),
			})
		}
	}

	for _, fault := range s.run.Faults {
		result.Examined++
		if fault.From < 0 || fault.Until < fault.From {
			result.violation(Violation{
				From:  fault.From,
				Until: fault.Until,
				Text:  fmt.Sprintf("fault %s has an invalid interval: %v to %v", fault.Kind, fault.From, fault.Until),
			})
		}
	}
	knownNodes(s.run, result)
	phases(s.run, result)
	watcherLines(s.run, result)
}

// knownNodes checks that every node in the history is listed in the run's info.
func knownNodes(run history.Run, result *checkResult) {
	named := map[string]bool{}
	for _, op := range run.Ops {
		named[op.Node] = true
	}
	for _, d := range run.Digests {
		named[d.Node] = true
	}

	for _, r := range run.Recoveries {
		named[r.Node] = true
	}
	for _, w := range run.Watched {
		named[w.Node] = true
	}

	delete(named, "") // the client chose
	if len(run.Info.Nodes) == 0 && len(named) > 0 {
		result.unknown("the run does not list its nodes")
		return
	}
	for _, node := range slices.Sorted(maps.Keys(named)) {
		if !slices.Contains(run.Info.Nodes, node) {
			result.violation(Violation{Text: fmt.Sprintf("the history refers to unknown node %q", node)})
		}
	}
}

// phases validates the recorded recoveries. In each phase of a run, faults are injected and then healed, and
// each node gets one recovery, which says when it served again. The time of healing identifies the phase. The
// last phase can be incomplete if the run was interrupted.
func phases(run history.Run, result *checkResult) {
	served := map[int64]map[string]bool{} // of each phase
	last := int64(-1)
	for _, r := range run.Recoveries {
		result.Examined++
		healed := int64(r.Healed)
		last = max(last, healed)
		if served[healed] == nil {
			served[healed] = map[string]bool{}
		}
		if served[healed][r.Node] || r.Served >= 0 && r.Served < r.Healed {
			result.violation(Violation{
				From:  r.Healed,
				Until: max(r.Healed, r.Served),
				Text:  fmt.Sprintf("node %q recovered twice in one phase, or before faults healed", r.Node),
			})
		}
		served[healed][r.Node] = true
	}

	for _, healed := range slices.Sorted(maps.Keys(served)) {
		if nodes := served[healed]; healed != last && len(nodes) < len(run.Info.Nodes) {
			result.unknown("a phase has recoveries for only %d nodes", len(nodes))
		}
	}
}
