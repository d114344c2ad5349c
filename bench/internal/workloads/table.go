package workloads

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// table returns the workloads in order: releases depend on the preceding acquires.
func table(clusters Clusters, opened *closers) []workload {
	of := map[int]*sessions{}
	for _, callers := range []int{1, 16, 128, 512} {
		of[callers] = &sessions{clusters: clusters, callers: callers, opened: opened}
	}
	all := []workload{
		acquireWorkload(of[1]), acquireWorkload(of[16]), acquireWorkload(of[128]), acquireWorkload(of[512]),
		releaseWorkload(of[128]), releaseWorkload(of[512]),
		renewWorkload(of[128]), batchRenewWorkload(of[128]), readWorkload(of[128]),
		handoffWorkload(clusters, opened, 64),
	}
	for i := range all {
		all[i].systems = installed(clusters, all[i].systems)
		if clusters.LeasenodeWAL != nil {
			all[i].addWAL()
		}
	}
	return all
}

// addWAL adds rows for the wal log store, if the workload measures it.
func (w *workload) addWAL() {
	if !slices.ContainsFunc(w.systems, func(by system) bool { return by.name == leasenodeWAL }) {
		return
	}
	for _, rows := range []*[]rowPlan{&w.rows, &w.costs} {
		for _, row := range *rows {
			if row.from[report.Leasenode] == leasenode {
				row.from = maps.Clone(row.from)
				row.from[report.Leasenode] = leasenodeWAL
				row.work = "(wal) " + row.work
				*rows = append(*rows, row)
			}
		}
	}
}

// installed leaves out the systems that are not installed.
func installed(clusters Clusters, systems []system) []system {
	return slices.DeleteFunc(systems, func(by system) bool { return clusters.of(by.name) == nil })
}

// measurements counts the measurements in one round, weighted by duration.
func measurements(workloads []workload) int {
	n := 0
	for _, w := range workloads {
		n += len(w.systems) * (1 + w.warmWindows)
	}
	return n
}

// Columns.
var (
	ownLease    = map[report.System]systemName{report.Etcd: etcd, report.ZooKeeper: zooKeeper, report.Leasenode: leasenode}
	sharedLease = map[report.System]systemName{report.Etcd: etcdShared, report.Leasenode: leasenode}
	onlyEtcd    = map[report.System]systemName{report.Etcd: etcd, report.Leasenode: leasenode}
)

func atLeast(peer report.System, bound float64) report.Goal {
	return report.Goal{Versus: peer, Comparison: report.AtLeast, Bound: bound}
}

func atMost(peer report.System, bound float64) report.Goal {
	return report.Goal{Versus: peer, Comparison: report.AtMost, Bound: bound}
}

func acquireWorkload(s *sessions) workload {
	const own, shared = "acquire, lease per key (etcd: Grant + Txn)", "acquire (etcd: one Txn on a shared lease)"
	w := workload{work: "acquire", clients: s.callers, systems: s.acquirers()}
	sharedBound := map[int]float64{1: 1, 16: 1.4, 128: 2.2, 512: 2.2}[s.callers]
	switch s.callers {
	case 1:
		w.rows = []rowPlan{{
			work: own, of: "p50", unit: report.Milliseconds, value: p50, from: ownLease,
			goals: []report.Goal{atMost(report.Etcd, 0.5)},
		}}
		w.costs = costs("acquire, lease per key", ownLease)
	case 128, 512:
		w.rows = []rowPlan{{
			work: own, unit: report.PerSecond, value: rate, from: ownLease,
			goals: []report.Goal{atLeast(report.Etcd, 5), atLeast(report.ZooKeeper, 1.2)},
		}, {
			work: own, of: "p99", unit: report.Milliseconds, value: p99, from: ownLease,
			goals: []report.Goal{atMost(report.Etcd, 0.4), atMost(report.ZooKeeper, 0.4)},
		}}
		w.costs = append(costs("acquire, lease per key", ownLease), costs("acquire (etcd: shared lease)", sharedLease)...)
	default: // other comparisons add nothing at this concurrency
		w.systems = slices.DeleteFunc(w.systems, func(by system) bool { return by.name != etcdShared && by.name != leasenode && by.name != leasenodeWAL })
	}
	w.rows = append(w.rows, rowPlan{
		work: shared, unit: report.PerSecond, value: rate, from: sharedLease,
		goals: []report.Goal{atLeast(report.Etcd, sharedBound)},
	})
	return w
}

// releaseWorkload compares with Revoke below 512 callers, and otherwise with etcd's cheaper key
// deletion.
func releaseWorkload(s *sessions) workload {
	w := workload{work: "release", clients: s.callers, systems: s.releasers()}
	leftOut := etcd
	if s.callers < 512 {
		leftOut = etcdShared
		w.rows = []rowPlan{{
			work: "release (etcd: Revoke)", unit: report.PerSecond, value: rate, from: ownLease,
			goals: []report.Goal{atLeast(report.Etcd, 15), atLeast(report.ZooKeeper, 1.1)},
		}}
	} else {
		from := map[report.System]systemName{report.Etcd: etcdShared, report.ZooKeeper: zooKeeper, report.Leasenode: leasenode}
		w.rows = []rowPlan{{work: "release (etcd: delete the key)", unit: report.PerSecond, value: rate, from: from}}
	}
	w.systems = slices.DeleteFunc(w.systems, func(by system) bool { return by.name == leftOut })
	return w
}

func renewWorkload(s *sessions) workload {
	return workload{
		work: "durable renewal", clients: s.callers, systems: s.renewers(),
		rows: []rowPlan{{
			work: "durable renewal, unbatched (etcd: Txn)", unit: report.PerSecond, value: rate, from: onlyEtcd,
			goals: []report.Goal{atLeast(report.Etcd, 3)},
		}},
		costs: costs("durable renewal", onlyEtcd),
	}
}

func batchRenewWorkload(s *sessions) workload {
	return workload{
		work: "renewals of many leases", clients: s.callers, systems: s.batchRenewers(),
		rows: []rowPlan{{
			work: fmt.Sprintf("leases renewed by BatchRenew, %d concurrent batches (etcd: KeepAliveOnce, not durable)", batchCallers), unit: report.PerSecond,
			value: rate, from: onlyEtcd, goals: []report.Goal{atLeast(report.Etcd, 4)},
		}},
	}
}

func readWorkload(s *sessions) workload {
	return workload{
		work: "linearizable get", clients: s.callers, systems: s.readers(),
		rows: []rowPlan{{work: "linearizable get", unit: report.PerSecond, value: rate, from: onlyEtcd, goals: []report.Goal{atLeast(report.Etcd, 1.2)}}},
	}
}

func handoffWorkload(clusters Clusters, opened *closers, callers int) workload {
	return workload{
		work: "handoff", clients: callers, end: measure.Cancel, warmWindows: 1, systems: waiters(clusters, opened, callers),
		rows: []rowPlan{{
			work: "handoff of one key (etcd: concurrency.Mutex; leasenode: Acquire with a wait)", unit: report.PerSecond, value: rate,
			from: onlyEtcd, goals: []report.Goal{atLeast(report.Etcd, 20)},
		}},
	}
}

// costs returns the rows for each process's resource usage.
func costs(work string, from map[report.System]systemName) []rowPlan {
	return []rowPlan{
		{work: "leader CPU, " + work, unit: report.Microseconds, value: leaderCPU, from: from},
		{work: "follower CPU, " + work, unit: report.Microseconds, value: followerCPU, from: from},
		{work: "load generator CPU, " + work, unit: report.Microseconds, value: generatorCPU, from: from},
		{work: "bytes written by the leader, " + work, unit: report.Bytes, value: leaderBytes, from: from},
		{work: "bytes written by a follower, " + work, unit: report.Bytes, value: followerBytes, from: from},
	}
}
