package workloads

import (
	"fmt"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/slow"
)

var syncDelaySection = report.Section{
	Title: "Actual delay per sync",
	Text: "This is the mean time for which a sync was really held back in the experiments with added delays.\n" +
		"The closer a ratio is to 1, the fairer the comparison was.",
}

// NewDelayedLoad is [NewLoad] for clusters with artificial delays. What it measures depends on the delays:
//
//   - With only slow disk syncs, it measures the latency of one client's acquires.
//   - With slow network round trips too, it also measures the throughput of many clients.
func NewDelayedLoad(clusters Clusters, delays slow.Delays, progress Progress) *Load {
	l := &Load{clusters: clusters, opened: &closers{}, progress: progress}
	l.warmUpWorkload = l.delayedWorkload(delays, manyCallers) // runs before the measurements
	all := []workload{l.delayedWorkload(delays, 1)}
	if delays.RoundTrip > 0 {
		all = append(all, l.delayedWorkload(delays, manyCallers))
	}
	l.workloads = forClusters(clusters, all)
	return l
}

// delayedWorkload returns the acquire workload for a number of callers, with the rows that it adds to the report.
//
// Each row compares the systems by one value. etcd runs in two variants, and a row's columns select one: ownLease has
// an etcd lease for each key, and sharedLease has one etcd lease for many keys.
func (l *Load) delayedWorkload(delays slow.Delays, callers int) workload {
	added := fmt.Sprintf("+%v ms per sync", milliseconds(delays.Sync))
	text := "Every disk sync is delayed, to imitate a slower disk."
	if delays.RoundTrip > 0 {
		added += fmt.Sprintf(" and +%v ms per round trip", milliseconds(delays.RoundTrip))
		text = "Every disk sync and every network round trip is delayed."
	}
	ownSection := report.Section{Title: acquireOwn.Title + " (" + added + ")", Text: text}
	sharedSection := report.Section{Title: acquireShared.Title + " (" + added + ")"}

	// Each system gets a client connection, which is opened on first use and closed through l.opened.
	connections := &sessions{clusters: l.clusters, callers: callers, opened: l.opened}
	w := workload{work: added + ": acquire", clients: callers, delays: delays, systems: connections.acquirers()}

	// The report has two tables: w.resourceRows go to that of resource usage, and w.rows to that of results.
	w.resourceRows = []rowPlan{{
		section: syncDelaySection,
		work:    clientCount(callers) + " with " + added,
		unit:    report.Milliseconds,
		value:   syncDelay,
		columns: ownLease,
	}}
	if callers > 1 {
		w.rows = []rowPlan{
			{section: ownSection, work: label("rate", callers), unit: report.PerSecond, value: rate, columns: ownLease},
			{section: ownSection, work: label("p99", callers), unit: report.Milliseconds, value: p99, columns: ownLease},
			{section: sharedSection, work: label("rate", callers), unit: report.PerSecond, value: rate, columns: sharedLease},
		}
		return w
	}

	work := label("p50", callers)
	own := rowPlan{section: ownSection, work: work, unit: report.Milliseconds, value: p50, columns: ownLease}
	shared := rowPlan{section: sharedSection, work: work, unit: report.Milliseconds, value: p50, columns: sharedLease}
	w.rows = []rowPlan{own, shared}
	return w
}

// syncDelay returns the mean time for which a sync was held back, in milliseconds.
func syncDelay(s sample) float64 { return milliseconds(s.syncs.Held) / float64(s.syncs.Count) }

// checkSyncs fails if too few syncs were delayed for the number of writes, s.Units. The system then makes its
// writes durable in a way that escapes the delay, and the comparison would be unfair.
//
// A client waits for each write before it sends the next, so each of its writes needs a separate sync on a quorum.
// Different clients can share those syncs, and a client's first write may have been synced before the measurement
// began. For example, 10 clients with 100 writes each need at least 2 × 99 syncs.
func (s sample) checkSyncs(clients int) error {
	const quorum = 2
	writesPerClient := s.Units / clients
	want := max(1, quorum*(writesPerClient-1))
	if s.syncs.Count < want {
		return fmt.Errorf(
			"%d syncs were delayed, but %d writes need at least %d: "+
				"the system does not sync them with fsync or fdatasync", s.syncs.Count, s.Units, want)
	}
	return nil
}
