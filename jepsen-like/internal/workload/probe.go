package workload

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// ProbeOptions configures [Probe].
type ProbeOptions struct {
	// Endpoints has one direct connection per node.
	Endpoints []Endpoint
	// Prefix is a key prefix that nothing else uses.
	Prefix string
	Now    func() time.Duration
	// Healed is when the last fault was healed.
	Healed time.Duration
	// Timeout is how long to retry, counted from Healed.
	Timeout time.Duration
	// Saturates is set if the cluster may be full, and reject new leases. The probe then releases a lease that
	// does not exist. The rejection, "lost", also shows that the node can process a write.
	Saturates bool
	Sink      interface {
		OpSink
		AddRecovery(history.Recovery)
	}
}

const (
	minProbeTimeout = time.Second
	probePause      = 50 * time.Millisecond
	// neverServed is the time of a recovery that timed out.
	neverServed = -1
)

// Probe records how soon each node serves a linearizable read and a write. It returns when all
// have, or after the timeout. If ctx is done first, it records nothing for the remaining nodes.
func Probe(ctx context.Context, o ProbeOptions) {
	var all sync.WaitGroup
	for _, to := range o.Endpoints {
		all.Go(func() { o.probe(ctx, to) })
	}
	all.Wait()
}

// probe sends one node a read and then a write, until both are served or the time is up.
func (o ProbeOptions) probe(ctx context.Context, to Endpoint) {
	name := "probe-" + to.Node
	read := history.Op{Client: name, Kind: history.Get, Key: o.Prefix + to.Node}
	for n := 1; ; n++ {
		a := invoker{now: o.Now, timeout: o.callTimeout(), sink: o.Sink}
		write := read
		write.Kind = history.Acquire
		write.Owner = name
		write.TTL = lease.MinTTL
		write.RequestID = fmt.Sprintf("%s-%d-%d", name, o.Healed, n)
		if o.Saturates {
			write = history.Op{Client: name, Kind: history.Release, Key: read.Key, Owner: name, Epoch: 1}
		}

		last := a.invokeWithin(ctx, to, read)
		if served(last) {
			last = a.invokeWithin(ctx, to, write)
		}
		if served(last) {
			o.Sink.AddRecovery(history.Recovery{Node: to.Node, Healed: o.Healed, Served: o.Now()})
			return
		}
		if o.Now()-o.Healed > o.Timeout {
			o.Sink.AddRecovery(history.Recovery{Node: to.Node, Healed: o.Healed, Served: neverServed})
			return
		}
		if !wakeup.Sleep(ctx, probePause) {
			return
		}
	}
}

// callTimeout returns the timeout of the next request: half of the time since healing, but no more than the
// time left, and at least minProbeTimeout.
//
// At first it is short, so that a lost request adds little to the measurement. It grows so that a slow node can
// succeed: one that needs 3 s per write does so after about 6 s.
func (o ProbeOptions) callTimeout() time.Duration {
	passed := o.Now() - o.Healed
	return max(minProbeTimeout, min(passed/2, o.Timeout-passed))
}

// served reports whether op has an outcome that only a working cluster can return.
func served(op history.Op) bool {
	return op.Outcome == history.OK || op.Outcome == history.Held || op.Outcome == history.Lost
}
