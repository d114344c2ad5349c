package check

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

const containmentCheck = "containment"

// containment reports whether a service has recovered from the faults of one replica while they lasted.
func containment(run history.Run) Check {
	result := &checkResult{Check{
		Name:        containmentCheck,
		Guarantee:   "While one replica lacks the store, the cluster or a peer, the ready replicas soon serve every key.",
		Unit:        "faults",
		Status:      Pass,
		Application: true,
	}}
	for _, e := range run.Events {
		switch e.What {
		case history.Contained:
			result.Examined++
			result.note("%s", e.Detail)
		case history.NotContained:
			result.Examined++
			result.violation(Violation{From: faultBefore(run, e.At).From, Until: e.At, Text: e.Detail})
		}
	}
	if result.Examined == 0 {
		result.Status = Skipped
		result.note("needs lose-cluster, lose-peer or lose-store in --faults")
	}
	return result.Check
}
