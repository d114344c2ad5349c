package check_test

import (
	"testing"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// A run can begin with a period in which disks and links are slow, but nothing fails. Meanwhile a workload, the
// "canary", holds leases and writes. The check fails if the canary is disturbed, if a node exits, or if there are more
// than two elections per fault.
//
// Here that period has one fault, and ends at time 10. So events at 5 count, and those at 12 do not.
func TestSlow(t *testing.T) {
	type events = []history.NodeEvent
	canary := func(what string) history.NodeEvent { return history.NodeEvent{Node: history.Canary, What: what, At: 5} }
	election := canary(history.CanaryElection)
	for name, c := range map[string]struct {
		events events
		want   check.Status
	}{
		"two elections":    {events{election, election}, check.Pass},
		"three elections":  {events{election, election, election}, check.Fail},
		"fenced":           {events{canary(history.CanaryFenced)}, check.Fail},
		"failed write":     {events{canary(history.CanaryFailed)}, check.Fail},
		"node exits":       {events{{Node: "n1", What: "exited", At: 5}}, check.Fail},
		"node exits later": {events{{Node: "n1", What: "exited", At: 12}}, check.Pass},
		"holder exits":     {events{{Node: "h1", What: "exited", At: 5}}, check.Pass},
	} {
		run := history.Run{
			Info:   history.Info{Nodes: []string{"n1"}},
			Faults: []history.Fault{{Kind: "slow-disks", From: 1, Until: 8}, {Kind: "disk-failing", From: 11, Until: 13}},
			Events: append(c.events, history.NodeEvent{Node: history.Canary, What: history.CanaryFinished, At: 10}),
		}
		if got := runChecks(run, check.Options{}).Check("slow"); got.Status != c.want {
			t.Errorf("%s: slow check = %+v, want %v", name, got, c.want)
		}
	}
}
