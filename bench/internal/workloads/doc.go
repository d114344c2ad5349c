// Package workloads defines the benchmark's workloads. [Load] measures throughput and
// latency, [Large] fills the clusters first, [Failover] kills leaders, and [Rest] measures idle clusters. Each returns report rows.
//
// A workload is one operation, such as acquire, with a number of concurrent clients (also called callers). It is
// measured on each system in turn, for several rounds. Each measurement is a sample, and a rowPlan turns the samples
// into a row of the report.
//
// This process generates the load and shares the CPUs with the systems, so the report includes its
// CPU time.
package workloads

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/bench/internal/sut"
)

// systemName names a system or one of its variants.
type systemName string

// The systems.
const (
	etcd       systemName = "etcd"
	etcdShared systemName = "etcd, shared lease"
	zooKeeper  systemName = "ZooKeeper"
	leasenode  systemName = "leasenode"
	// etcdTLS and leasenodeTLS use mutual TLS, with clients and between members.
	etcdTLS      systemName = "etcd, TLS"
	leasenodeTLS systemName = "leasenode, TLS"
)

// Clusters are the systems that take part; all but Etcd and Leasenode may be nil.
type Clusters struct {
	Etcd, Leasenode, ZooKeeper *sut.Cluster
	// EtcdTLS and LeasenodeTLS are for [NewTLSLoad], which needs both.
	EtcdTLS, LeasenodeTLS *sut.Cluster
	// OrderedKeys makes the workloads of a [Load] count their keys up, instead of hashing them.
	OrderedKeys bool
}

// of returns the cluster of a system, or nil.
func (c Clusters) of(s systemName) *sut.Cluster {
	switch s {
	case etcd, etcdShared:
		return c.Etcd
	case zooKeeper:
		return c.ZooKeeper
	case etcdTLS:
		return c.EtcdTLS
	case leasenodeTLS:
		return c.LeasenodeTLS
	default:
		return c.Leasenode
	}
}

// workload is one operation, measured on each of its systems.
type workload struct {
	work    string // the name of the operation
	clients int
	end     measure.End   // what happens to the calls in progress when a round ends
	pause   time.Duration // between two calls of a client
	// delays are those that the clusters were started with.
	delays       slow.Delays
	systems      []system
	rows         []rowPlan // for the report's table of results
	resourceRows []rowPlan // for its table of resource usage
}

func (w workload) name() string { return w.work + ", " + clientCount(w.clients) }

func clientCount(n int) string {
	if n == 1 {
		return "1 client"
	}
	return fmt.Sprintf("%d clients", n)
}

// system implements a workload for one system.
type system struct {
	name systemName
	// prepare sets up sessions and keys.
	prepare func(ctx context.Context) (callFactory, error)
	// clients overrides the workload's number of clients, unless it is 0.
	clients int
	// units is how many operations one call performs, such as the size of a batch. 0 stands for 1.
	units int
}

// callFactory returns the call to measure in the next round. Most workloads reuse one call, but a handoff needs a
// new key in each round.
type callFactory func() measure.Call

// reuse returns a factory that gives every round the same call.
func reuse(call measure.Call) callFactory { return func() measure.Call { return call } }

// rowPlan is a row of the report that is made from a workload.
type rowPlan struct {
	section report.Section // the table that the row belongs to
	work    string         // the row's label
	unit    report.Unit
	value   func(sample) float64 // extracts the row's figure
	// columns says whose samples fill each column. For example, the etcd column can show etcd or etcdShared.
	columns map[report.System]systemName
}
