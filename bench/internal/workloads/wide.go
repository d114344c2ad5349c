package workloads

import (
	"context"
	"fmt"
	"io"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// This file defines the workloads that do not just write at the leader: reads, watches, and requests through a
// follower.

const manyWatchers = 1000

var (
	readSection = report.Section{
		Title: "Linearizable read",
		Text: "Each client reads a key of its own. etcd's client spreads its reads over the members, and leasenode's sends them\n" +
			"to the leader. ZooKeeper has no such read.",
	}
	followerSection = report.Section{
		Title: "Requests through one follower",
		Text:  "The clients know only one follower's address. etcd has a shared lease.",
	}
	watchSection = report.Section{
		Title: "Watch",
		Text: fmt.Sprintf("One client acquires a key at the leader, and pauses for %v. The time lasts until it has the response, and\n"+
			"every watcher has the event. Many watchers share %d clients, each on any member. etcd has a shared lease, and\n"+
			"ZooKeeper sends an event only once to each client.",
			client.WatchPause, client.MaxSessions),
	}
)

// sharedOrSession is sharedLease with ZooKeeper, whose keys share a session.
var sharedOrSession = map[report.System]systemName{
	report.Etcd:      etcdShared,
	report.ZooKeeper: zooKeeper,
	report.Leasenode: leasenode,
}

// NewWideLoad is [NewLoad] for reads, watches, and requests through a follower.
func NewWideLoad(clusters Clusters, progress Progress) *Load {
	l := &Load{clusters: clusters, opened: &closers{}, progress: progress}
	connect := func(callers int, at placement) *sessions {
		return &sessions{clusters: clusters, callers: callers, at: at, opened: l.opened}
	}
	l.warmUpWorkload = acquireWorkload(connect(manyCallers, anyMember))

	var all []workload
	for _, callers := range []int{1, manyCallers} {
		direct, indirect := connect(callers, anyMember), connect(callers, atFollower)
		all = append(all,
			rateWorkload(readSection, "reads", callers, direct.readers(), onlyEtcd),
			rateWorkload(followerSection, "reads", callers, indirect.readers(), onlyEtcd),
			rateWorkload(followerSection, "acquires", callers, indirect.sharingAcquirers(client.Connections), sharedOrSession))
	}
	writer := connect(1, atLeader)
	many := connect(manyWatchers, anyMember)
	many.clients = client.MaxSessions
	l.workloads = forClusters(clusters, append(all,
		watchWorkload("1 watcher at the leader", writer, connect(1, atLeader)),
		watchWorkload("1 watcher at a follower", writer, connect(1, atFollower)),
		watchWorkload(report.Count(manyWatchers)+" watchers", writer, many)))
	return l
}

// rateWorkload returns a workload with one row, the rate of work.
func rateWorkload(
	section report.Section, work string, callers int, systems []system, columns map[report.System]systemName,
) workload {
	return workload{
		work:    section.Title + ": " + work,
		clients: callers,
		systems: systems,
		rows:    []rowPlan{{section: section, work: label(work, callers), unit: report.PerSecond, value: rate, columns: columns}},
	}
}

// readers read the caller's key with each call.
func (s *sessions) readers() []system {
	return []system{
		s.etcdWork(etcd, func(ctx context.Context, e *client.Etcd) (callFactory, error) {
			return reuseOrFail(e.Read(ctx, s.callers))
		}),
		s.leasenodeWork(leasenode, func(ctx context.Context, l *client.Leasenode) (callFactory, error) {
			return reuseOrFail(l.Read(ctx, s.callers))
		}),
	}
}

// watchingClient is the client of any system.
type watchingClient interface {
	client.Writer
	client.Watchable
	io.Closer
}

func (s *sessions) to(ctx context.Context, name systemName) (watchingClient, error) {
	switch name {
	case leasenode:
		return s.toLeasenode(ctx, name)
	case zooKeeper:
		return s.toZooKeeper(ctx)
	default:
		return s.toEtcd(ctx, name)
	}
}

// watchWorkload writes through writer, and has one watch for each caller of watchers.
func watchWorkload(work string, writer, watchers *sessions) workload {
	w := workload{
		work:    work,
		clients: 1,
		pause:   client.WatchPause,
		rows:    []rowPlan{{section: watchSection, work: "p50 of " + work, unit: report.Milliseconds, value: p50, columns: sharedOrSession}},
	}
	for _, name := range []systemName{etcdShared, zooKeeper, leasenode} {
		w.systems = append(w.systems, system{name: name, prepare: func(ctx context.Context) (callFactory, error) {
			from, err := writer.to(ctx, name)
			if err != nil {
				return nil, err
			}
			at, err := watchers.to(ctx, name)
			if err != nil {
				return nil, err
			}
			watching, err := client.Watch(ctx, from, at, watchers.callers)
			if err != nil {
				return nil, err
			}
			watchers.opened.add(watching)
			return reuse(watching.Write), nil
		}})
	}
	return w
}
