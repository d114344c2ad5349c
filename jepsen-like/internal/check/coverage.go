package check

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// The checkers in this file find no violations. They keep a run from passing if it has given the others too little to
// examine.

// minLoad is how many renewals, and how many releases, must succeed. The default clients need a few seconds without
// faults for that.
const minLoad = 20

// coverageCheckers returns the checkers that o enables.
func coverageCheckers(o Options) []checker {
	var enabled []checker
	if o.Load {
		enabled = append(enabled, checker{
			name:      "load",
			guarantee: "The clients have renewed and released enough leases for the other checks.",
			unit:      "renewals and releases",
			run:       load,
		})
	}
	if o.Snapshots {
		enabled = append(enabled, checker{
			name:      "snapshots",
			guarantee: "A follower that lags behind the leader's log installs its snapshot.",
			unit:      "installations",
			run:       snapshots,
		})
	}
	return enabled
}

// HasLoad reports whether run passes the check of [Options.Load].
func HasLoad(run history.Run) bool {
	return run.Succeeded(history.Renew) >= minLoad && run.Succeeded(history.Release) >= minLoad
}

func load(s *subject, result *checkResult) {
	result.Examined = s.run.Succeeded(history.Renew) + s.run.Succeeded(history.Release)
	if !HasLoad(s.run) {
		result.inconclusive("%d of each must succeed; increase --time or --clients, or reduce --pause", minLoad)
	}
}

func snapshots(s *subject, result *checkResult) {
	for _, e := range s.run.Events {
		switch e.What {
		case history.SnapshotInstalled:
			result.Examined++
		case history.NoSnapshotTransfer:
			result.inconclusive("%s", e.Detail)
		}
	}
}
