package check

import (
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// electionsPerFault allows one leader change, with a split vote.
const electionsPerFault = 2

// slow checks that slow disks and links alone cause no outage.
//
// A run can begin with a period in which the only faults are delays. During it, a workload called the canary
// holds leases with a TTL that is long enough for those delays. It records an event for each fence, failed
// request and election, and a last one when the period ends.
func slow(s *subject, result *checkResult) {
	last := slices.IndexFunc(s.run.Events, func(e history.NodeEvent) bool {
		return e.Node == history.Canary && e.What == history.CanaryFinished
	})
	if last < 0 {
		result.Status = Skipped
		result.note("the run did not begin with slow faults")
		return
	}

	until := s.run.Events[last].At
	for _, fault := range s.run.Faults {
		if fault.From < until {
			result.Examined++
		}
	}

	elections := 0
	for _, e := range s.run.Events {
		nodeExited := e.What == "exited" && slices.Contains(s.run.Info.Nodes, e.Node)
		switch {
		case e.At >= until: // other faults may have begun
		case e.Node == history.Canary && e.What == history.CanaryElection:
			elections++
		case e.Node == history.Canary, nodeExited:
			result.violation(Violation{
				From:  e.At,
				Until: e.At,
				Text:  fmt.Sprintf("%s: %s, although the cluster was only slow: %s", e.Node, e.What, e.Detail),
			})
		}
	}

	// result.Examined is the number of faults in the period.
	if limit := electionsPerFault * result.Examined; elections > limit {
		result.violation(Violation{
			Until: until,
			Text:  fmt.Sprintf("%d elections while the cluster was only slow; the limit is %d", elections, limit),
		})
	}
}
