package workloads

import (
	"fmt"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/slow"
)

// NewDelayedLoad is [NewLoad] for clusters that were started with delays. If only syncs are delayed,
// it compares one client's latency with the goals. With a round trip, it also measures throughput.
func NewDelayedLoad(clusters Clusters, delays slow.Delays, progress Progress) *Load {
	l := &Load{clusters: clusters, opened: &closers{}, progress: progress}
	l.warming = l.delayedWorkload(delays, manyCallers)
	all := []workload{l.delayedWorkload(delays, 1)}
	if delays.RoundTrip > 0 {
		all = append(all, l.delayedWorkload(delays, manyCallers))
	}
	l.workloads = forClusters(clusters, all)
	return l
}

func (l *Load) delayedWorkload(delays slow.Delays, callers int) workload {
	label := fmt.Sprintf("+%v ms per sync", milliseconds(delays.Sync))
	if delays.RoundTrip > 0 {
		label += fmt.Sprintf(", +%v ms round trip", milliseconds(delays.RoundTrip))
	}
	label += ": "
	s := &sessions{clusters: l.clusters, callers: callers, opened: l.opened}
	w := workload{work: label + "acquire", clients: callers, delays: delays, systems: s.acquirers()}
	w.costs = []rowPlan{
		{work: label + "measured delay per sync, mean", unit: report.Milliseconds, value: syncDelay, from: ownLease},
	}
	if callers > 1 {
		w.rows = []rowPlan{
			{work: label + acquireOwn, unit: report.PerSecond, value: rate, from: ownLease},
			{work: label + acquireOwn, of: "p99", unit: report.Milliseconds, value: p99, from: ownLease},
			{work: label + acquireShared, unit: report.PerSecond, value: rate, from: sharedLease},
		}
		return w
	}

	own := rowPlan{work: label + acquireOwn, of: "p50", unit: report.Milliseconds, value: p50, from: ownLease}
	shared := rowPlan{work: label + acquireShared, of: "p50", unit: report.Milliseconds, value: p50, from: sharedLease}
	if delays.RoundTrip == 0 {
		own.goals = []report.Goal{atMost(report.Etcd, 0.75)}
		own.walGoals = []report.Goal{atMost(report.ZooKeeper, 1)}
		shared.walGoals = []report.Goal{atMost(report.Etcd, 1)}
	}
	w.rows = []rowPlan{own, shared}
	return w
}

func syncDelay(s sample) float64 { return milliseconds(s.syncs.Held) / float64(s.syncs.Count) }

// checkSyncs fails if writes escaped the delay. Each needs a sync on a quorum, and a sync covers at
// most one write per client. A client's first write may have been synced before the window opened.
func (s sample) checkSyncs(clients int) error {
	const quorum = 2
	if want := max(1, quorum*(s.Units/clients-1)); s.syncs.Count < want {
		return fmt.Errorf(
			"%d syncs were delayed, but %d writes need at least %d: "+
				"the system does not sync them with fsync or fdatasync", s.syncs.Count, s.Units, want)
	}
	return nil
}
