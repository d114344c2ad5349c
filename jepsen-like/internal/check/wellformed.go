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
	checkOperations(s.run, result)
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
	checkNodeNames(s.run, result)
	checkRecoveries(s.run, result)
	checkWatchEntries(s.run, result)
}

// checkNodeNames checks that every node in the history is listed in the run's info.
func checkNodeNames(run history.Run, result *checkResult) {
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

	delete(named, "") // a request that was not sent to a particular node
	if len(run.Info.Nodes) == 0 && len(named) > 0 {
		result.inconclusive("the run does not list its nodes")
		return
	}
	for _, node := range slices.Sorted(maps.Keys(named)) {
		if !slices.Contains(run.Info.Nodes, node) {
			result.violation(Violation{Text: fmt.Sprintf("the history refers to unknown node %q", node)})
		}
	}
}

// checkRecoveries validates the recorded recoveries. In each phase of a run, faults are injected and then healed, and
// each node gets one recovery, which says when it served again. The time of healing identifies the phase. The
// last phase can be incomplete if the run was interrupted.
func checkRecoveries(run history.Run, result *checkResult) {
	nodesByPhase := map[int64]map[string]bool{} // the nodes that have a recovery
	lastPhase := int64(-1)
	for _, r := range run.Recoveries {
		result.Examined++
		phase := int64(r.Healed)
		lastPhase = max(lastPhase, phase)
		if nodesByPhase[phase] == nil {
			nodesByPhase[phase] = map[string]bool{}
		}
		servedTooEarly := r.Served >= 0 && r.Served < r.Healed // a negative time means "never"
		if nodesByPhase[phase][r.Node] || servedTooEarly {
			result.violation(Violation{
				From:  r.Healed,
				Until: max(r.Healed, r.Served),
				Text:  fmt.Sprintf("node %q recovered twice in one phase, or before faults healed", r.Node),
			})
		}
		nodesByPhase[phase][r.Node] = true
	}

	for _, phase := range slices.Sorted(maps.Keys(nodesByPhase)) {
		if nodes := nodesByPhase[phase]; phase != lastPhase && len(nodes) < len(run.Info.Nodes) {
			result.inconclusive("a phase has recoveries for only %d nodes", len(nodes))
		}
	}
}
