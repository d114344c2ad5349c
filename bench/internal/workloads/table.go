package workloads

import (
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// This file defines the standard workloads, with their rows.

// manyCallers is the concurrency of the throughput rows and of the warm-up.
const manyCallers = 128

// handoffCallers is how many callers contend for one key.
const handoffCallers = 64

// table returns the workloads in order. Renewals are last because they saturate leasenode,
// which then rejects acquires for a while.
func table(clusters Clusters, opened *closers) []workload {
	one := &sessions{clusters: clusters, callers: 1, opened: opened}
	many := &sessions{clusters: clusters, callers: manyCallers, opened: opened}
	return forClusters(clusters, []workload{
		acquireWorkload(one), acquireWorkload(many), handoffWorkload(clusters, opened, handoffCallers),
		renewWorkload(many), batchRenewWorkload(many),
	})
}

// forClusters adapts workloads to the systems that take part.
func forClusters(clusters Clusters, all []workload) []workload {
	for i := range all {
		all[i].systems = installed(clusters, all[i].systems)
	}
	return all
}

// installed leaves out the systems that are not installed.
func installed(clusters Clusters, systems []system) []system {
	return slices.DeleteFunc(systems, func(sys system) bool { return clusters.of(sys.name) == nil })
}

// These say which system fills each column of a row. With ownLease, etcd has a lease for each key, and with
// sharedLease, one for many keys. onlyEtcd is ownLease without ZooKeeper.
var (
	ownLease = map[report.System]systemName{
		report.Etcd:      etcd,
		report.ZooKeeper: zooKeeper,
		report.Leasenode: leasenode,
	}
	sharedLease = map[report.System]systemName{report.Etcd: etcdShared, report.Leasenode: leasenode}
	onlyEtcd    = map[report.System]systemName{report.Etcd: etcd, report.Leasenode: leasenode}
)

// The sections of the report.
var (
	acquireOwn = report.Section{
		Title: "Acquire",
		Text:  "Each client acquires new keys, one after another. etcd has a lease per key, which takes a Grant and a Txn.",
	}
	acquireShared = report.Section{
		Title: "Acquire against a shared etcd lease",
		Text:  "Here, etcd attaches many keys to one lease, so an acquire takes only a Txn. leasenode's workload is the same.",
	}
	handoffSection = report.Section{
		Title: "Handoff",
		Text: "All clients wait for one key, and each releases it when its turn comes. etcd uses concurrency.Mutex, and\n" +
			"leasenode uses Acquire with a wait.",
	}
	renewSection = report.Section{
		Title: "Durable renewal",
		Text:  "Each call renews one lease, and is written to disk. In etcd, that takes a Txn.",
	}
	batchRenewSection = report.Section{
		Title: "Renewal of many leases",
		Text: fmt.Sprintf("The rate counts leases. etcd's clients call KeepAliveOnce, which is not written to disk.\n"+
			"In their place, leasenode has %d concurrent calls of BatchRenew.", batchCallers),
	}
)

// label returns the label of a row, such as "p99 of 128 clients".
func label(statistic string, clients int) string { return statistic + " of " + clientCount(clients) }

// acquireWorkload acquires new keys. Its rows depend on whether there is one caller or many.
func acquireWorkload(s *sessions) workload {
	w := workload{
		work:         "acquire",
		clients:      s.callers,
		systems:      s.acquirers(),
		resourceRows: costs(acquireOwn, s.callers, ownLease),
	}
	if s.callers == 1 {
		w.rows = []rowPlan{{
			section: acquireOwn,
			work:    label("p50", s.callers),
			unit:    report.Milliseconds,
			value:   p50,
			columns: ownLease,
		}, {
			section: acquireShared,
			work:    label("rate", s.callers),
			unit:    report.PerSecond,
			value:   rate,
			columns: sharedLease,
		}}
		return w
	}

	w.rows = []rowPlan{{
		section: acquireOwn,
		work:    label("rate", s.callers),
		unit:    report.PerSecond,
		value:   rate,
		columns: ownLease,
	}, {
		section: acquireOwn,
		work:    label("p99", s.callers),
		unit:    report.Milliseconds,
		value:   p99,
		columns: ownLease,
	}, {
		section: acquireShared,
		work:    label("rate", s.callers),
		unit:    report.PerSecond,
		value:   rate,
		columns: sharedLease,
	}}
	w.resourceRows = append(w.resourceRows, costs(acquireShared, s.callers, sharedLease)...)
	return w
}

func renewWorkload(s *sessions) workload {
	return workload{
		work:    "durable renewal",
		clients: s.callers,
		systems: s.renewers(),
		rows: []rowPlan{{
			section: renewSection,
			work:    label("rate", s.callers),
			unit:    report.PerSecond,
			value:   rate,
			columns: onlyEtcd,
		}},
		resourceRows: costs(renewSection, s.callers, onlyEtcd),
	}
}

func batchRenewWorkload(s *sessions) workload {
	return workload{
		work:    "renewals of many leases",
		clients: s.callers,
		systems: s.batchRenewers(),
		rows: []rowPlan{{
			section: batchRenewSection,
			work:    label("rate", s.callers),
			unit:    report.PerSecond,
			value:   rate,
			columns: onlyEtcd,
		}},
	}
}

func handoffWorkload(clusters Clusters, opened *closers, callers int) workload {
	return workload{
		work:    "handoff",
		clients: callers,
		end:     measure.Cancel,
		systems: waiters(clusters, opened, callers),
		rows: []rowPlan{{
			section: handoffSection,
			work:    label("rate", callers),
			unit:    report.PerSecond,
			value:   rate,
			columns: onlyEtcd,
		}},
	}
}

// costs returns the rows for each process's resource usage.
func costs(of report.Section, clients int, columns map[report.System]systemName) []rowPlan {
	section := report.Section{Title: of.Title + ", " + clientCount(clients)}
	row := func(work string, unit report.Unit, value func(sample) float64) rowPlan {
		return rowPlan{section: section, work: work, unit: unit, value: value, columns: columns}
	}
	return []rowPlan{
		row("leader CPU", report.Microseconds, leaderCPU),
		row("follower CPU", report.Microseconds, followerCPU),
		row("load generator CPU", report.Microseconds, generatorCPU),
		row("bytes written by the leader", report.Bytes, leaderBytes),
		row("bytes written by a follower", report.Bytes, followerBytes),
	}
}
