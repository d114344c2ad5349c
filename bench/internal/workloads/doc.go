// Package workloads is the table of what is measured: the work, how many clients do it, the
// systems that take turns at it, and the goals. [Load] puts load on running clusters,
// [Failover] kills their leaders, [Memory] fills them up; each makes rows of the report.
//
// The load comes from this process, the systems are processes of their own. On a machine
// with few cores they share them: that is the same for all, and the CPU time of this
// process is shown beside theirs.
package workloads

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/peer"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// systemName names a system, and its way of doing the work where it has several.
type systemName string

// The systems. etcd has two where a key can have a lease of its own or share one.
const (
	etcd       systemName = "etcd"
	etcdShared systemName = "etcd, one lease for many keys"
	zooKeeper  systemName = "ZooKeeper"
	leasenode  systemName = "leasenode"
	// leasenodeWAL keeps its log in files of its own (--log-store wal).
	leasenodeWAL systemName = "leasenode, wal"
	// etcdTLS and leasenodeTLS use mutual TLS, with clients and between members.
	etcdTLS      systemName = "etcd, TLS"
	leasenodeTLS systemName = "leasenode, TLS"
)

// Clusters are the systems that take part; all but Etcd and Leasenode may be nil.
type Clusters struct {
	Etcd, Leasenode, LeasenodeWAL, ZooKeeper *peer.Cluster
	// EtcdTLS and LeasenodeTLS are for [NewTLSLoad], which needs both.
	EtcdTLS, LeasenodeTLS *peer.Cluster
}

// of returns the cluster of a system, or nil.
func (c Clusters) of(s systemName) *peer.Cluster {
	switch s {
	case etcd, etcdShared:
		return c.Etcd
	case zooKeeper:
		return c.ZooKeeper
	case leasenodeWAL:
		return c.LeasenodeWAL
	case etcdTLS:
		return c.EtcdTLS
	case leasenodeTLS:
		return c.LeasenodeTLS
	default:
		return c.Leasenode
	}
}

// workload is one piece of work, done by all its systems in turns.
type workload struct {
	work    string
	clients int
	end     measure.End
	// warmWindows is how many windows more it takes until the work is as it will be, as
	// with a line that has to form.
	warmWindows int
	systems     []system
	rows        []rowPlan
	costs       []rowPlan
}

func (w workload) name() string { return w.work + ", " + clientCount(w.clients) }

func clientCount(n int) string {
	if n == 1 {
		return "1 client"
	}
	return fmt.Sprintf("%d clients", n)
}

// system is one that does a workload.
type system struct {
	name systemName
	// prepare makes ready what the calls need, and returns what makes the calls of each
	// round.
	prepare func(ctx context.Context) (rounds, error)
	// clients is how many make calls, 0 for as many as the workload has.
	clients int
	// units is how much work one call does, 0 for 1.
	units int
}

// rounds returns the calls of a round, of which so many are left, this one included.
type rounds func(left int) measure.Call

// every has the same calls in every round.
func every(call measure.Call) rounds { return func(int) measure.Call { return call } }

// rowPlan is a row of the report that is made from a workload.
type rowPlan struct {
	work string
	// of is what is shown, where it is not the rate.
	of    string
	unit  report.Unit
	value func(sample) float64
	// from says which system stands in which column.
	from  map[report.System]systemName
	goals []report.Goal
}
