package sim

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// replica is the host of one holder. It runs a workload, which acquires leases, writes to a simulated
// database (the resource), and reports when it held each lease.
//
// The replica has its own drifting clock. The checks compare the reports of different holders, so their times
// are converted to harness time, the accurate clock of the simulation.
//
// Goroutines cannot be paused. While the replica is paused, the workload instead blocks when it next reads
// the time or writes to the resource.
type replica struct {
	cluster *Cluster
	number  int
	rate    float64 // clock drift
	clock   *clock

	mu      sync.Mutex
	resumed chan struct{} // closed on resume; nil unless paused
}

func newReplica(c *Cluster, number int, rate float64) *replica {
	return &replica{cluster: c, number: number, rate: rate, clock: newClock(rate)}
}

func (r *replica) setPaused(paused bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case paused && r.resumed == nil:
		r.resumed = make(chan struct{})
	case !paused && r.resumed != nil:
		close(r.resumed)
		r.resumed = nil
	}
}

func (r *replica) isPaused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.resumed != nil
}

// awaitResume blocks while the replica is paused.
func (r *replica) awaitResume() {
	r.mu.Lock()
	resumed := r.resumed
	r.mu.Unlock()
	if resumed != nil {
		<-resumed
	}
}

// now reads the replica's clock, blocking while it is paused.
func (r *replica) now() time.Duration {
	r.awaitResume()
	return r.clock.Monotonic()
}

// harnessTime converts a reading of the replica's clock to nanoseconds of harness time. Both clocks start at
// 0. For example, with a drift of 0.05, a reading of 10.5 s means 10 s.
func (r *replica) harnessTime(reading time.Duration) float64 { return float64(reading) / (1 + r.rate) }

// hold connects the options o to this replica's network and clock, and calls the workload run with them.
func (r *replica) hold(
	ctx context.Context,
	o workload.HoldOptions,
	run func(context.Context, workload.HoldOptions) error,
) error {
	client, err := client.Dial(r.cluster.Endpoints(), client.WithDialer(r.cluster.dialFrom(holderHost(r.number))))
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	o.Store = client
	o.Clock = r.clock
	o.Now = r.now
	o.Resource = pausableResource{r, o.Resource}
	o.Sink = viewRecorder{r, o.Sink}
	return run(ctx, o)
}

// pausableResource blocks writes while the replica is paused.
type pausableResource struct {
	replica *replica
	workload.Resource
}

func (s pausableResource) Write(attempt reporter.Write) (reporter.Write, error) {
	s.replica.awaitResume()
	return s.Resource.Write(attempt)
}

// viewRecorder converts the times in the workload's reports to harness time, and passes the reports on.
type viewRecorder struct {
	replica *replica
	sink    workload.HoldSink
}

// Held rounds the span inward, so that rounding cannot make the spans of two holders overlap.
func (v viewRecorder) Held(g reporter.Grant, span reporter.Span) {
	from := math.Ceil(v.replica.harnessTime(span.From))
	until := math.Floor(v.replica.harnessTime(span.Until))
	if from < until {
		v.sink.Held(g, reporter.Span{From: time.Duration(from), Until: time.Duration(until)})
	}
}

func (v viewRecorder) Released(g reporter.Grant, at time.Duration) {
	v.sink.Released(g, time.Duration(v.replica.harnessTime(at)))
}

func (v viewRecorder) Fenced(g reporter.Grant, at time.Duration) {
	v.sink.Fenced(g, time.Duration(v.replica.harnessTime(at)))
}

func (v viewRecorder) Wrote(attempt reporter.Write) { v.sink.Wrote(attempt) }
