package workloads

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// restarts is how often a member with a large state is restarted.
const restarts = 3

// large is a run of [Large].
type large struct {
	load    *Load
	keys    int
	section report.Section
	// filler is connected to the leaders, so that no restart of a follower ends a session that has keys.
	filler *sessions

	etcdKeys      []client.Owned
	leasenodeKeys []lease.Record
}

// Large fills fresh clusters with p.LargeKeys keys. It then measures the memory and the restart of a follower, and the
// rates of acquires and of renewals. No goroutine outlives it.
func Large(ctx context.Context, clusters Clusters, p Plan, progress Progress) (results Results, err error) {
	l := &large{
		load: &Load{clusters: clusters, opened: &closers{}, progress: progress},
		keys: p.LargeKeys,
		section: report.Section{
			Title: "With " + report.Count(p.LargeKeys) + " keys",
			Text: "The memory is what a follower has resident after the keys were acquired, without mapped files. The JVM sizes its\n" +
				"heap by the machine. A restart lasts from SIGKILL until the follower serves the whole state. Acquires then add more\n" +
				"keys. Each renewal is of a random one of the first keys, and is a Txn in etcd, which has a lease for each client.",
		},
	}
	defer func() { err = errors.Join(err, l.load.Close()) }()
	l.filler = &sessions{clusters: clusters, callers: manyCallers, at: atLeader, opened: l.load.opened}

	memory := report.Row{Section: l.section, Work: "memory of a follower", Unit: report.Mebibytes}
	restart := report.Row{Section: l.section, Work: "restart of a follower", Unit: report.Seconds}
	memory.Figures, restart.Figures = map[report.System][]float64{}, map[report.System][]float64{}
	for _, column := range []report.System{report.Etcd, report.ZooKeeper, report.Leasenode} {
		name := sharedOrSession[column]
		if clusters.of(name) == nil {
			continue
		}
		progress("fill and restart " + string(column))
		memory.Figures[column], restart.Figures[column], err = l.fillAndRestart(ctx, name)
		if err != nil {
			return results, fmt.Errorf("%s: %w", column, err)
		}
	}
	results.Rows = []report.Row{memory, restart}

	// The restarted JVM is cold. The others are not warmed up, because their keys would stay.
	warming := &sessions{clusters: clusters, callers: manyCallers, opened: &closers{}}
	warmUp := &Load{clusters: clusters, opened: warming.opened, progress: progress}
	warmUp.warmUpWorkload = workload{clients: manyCallers, systems: []system{warming.zooKeeperAcquirer()}}
	warmUp.warmUp(ctx, p)

	l.load.workloads = forClusters(clusters, l.workloads())
	results.Add(l.load.Run(ctx, p))
	return results, nil
}

// fillAndRestart returns a follower's memory in MiB, and the seconds that its restarts took.
func (l *large) fillAndRestart(ctx context.Context, name systemName) (memory, seconds []float64, err error) {
	if err := l.fill(ctx, name); err != nil {
		return nil, nil, err
	}
	cluster := l.load.clusters.of(name)
	leader, err := cluster.AwaitLeader(ctx)
	if err != nil {
		return nil, nil, err
	}
	follower := followerOf(cluster, leader)
	used, err := proc.MemoryOf(cluster.Pids()[follower])
	if err != nil {
		return nil, nil, err
	}
	for range restarts {
		began := time.Now()
		if err := restartMember(ctx, cluster, follower); err != nil {
			return nil, nil, err
		}
		if name == leasenode { // it forwards the reads of a probe, so those do not show that it has the state
			if err := client.AwaitState(ctx, cluster.Target(), cluster.Addrs()[follower]); err != nil {
				return nil, nil, err
			}
		}
		seconds = append(seconds, time.Since(began).Seconds())
	}
	return []float64{float64(used.Anonymous) / (1 << 20)}, seconds, nil
}

func restartMember(ctx context.Context, cluster *sut.Cluster, member int) error {
	if err := cluster.Kill(member); err != nil {
		return err
	}
	if err := cluster.Restart(member); err != nil {
		return err
	}
	// etcd's client waits a second after a refused connection, so probe only once the port is open.
	for {
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", cluster.Addrs()[member])
		if err == nil {
			return errors.Join(conn.Close(), cluster.AwaitMember(ctx, member))
		}
		if err := cluster.Exited(); err != nil || !wakeup.Sleep(ctx, 10*time.Millisecond) {
			return errors.Join(err, context.Cause(ctx))
		}
	}
}

func (l *large) fill(ctx context.Context, name systemName) error {
	connected, err := l.filler.to(ctx, name)
	if err != nil {
		return err
	}
	switch c := connected.(type) {
	case *client.Etcd:
		l.etcdKeys, err = c.Fill(ctx, l.keys)
	case *client.Leasenode:
		l.leasenodeKeys, err = c.Fill(ctx, l.keys)
	case *client.ZooKeeper:
		err = c.Fill(ctx, l.keys)
	}
	return err
}

func (l *large) workloads() []workload {
	s := &sessions{clusters: l.load.clusters, callers: manyCallers, sameKeysAs: l.filler, opened: l.load.opened}
	acquires := rateWorkload(l.section, "acquires", manyCallers, s.sharingAcquirers(manyCallers), sharedOrSession)
	acquires.resourceRows = costs(report.Section{Title: "Acquire with " + report.Count(l.keys) + " keys"}, manyCallers, sharedOrSession)
	renewals := rateWorkload(l.section, "renewals", manyCallers, []system{
		s.etcdWork(etcd, func(_ context.Context, e *client.Etcd) (callFactory, error) {
			return reuse(e.RenewAny(l.etcdKeys)), nil
		}),
		s.leasenodeWork(leasenode, func(_ context.Context, c *client.Leasenode) (callFactory, error) {
			return reuse(c.RenewAny(l.leasenodeKeys)), nil
		}),
	}, onlyEtcd)
	return []workload{acquires, renewals}
}
