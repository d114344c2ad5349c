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

// replica is a holder's host, with its own clock. While it is paused, the workload blocks at its
// next step.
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

func (r *replica) stopped() bool {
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

// real converts a reading of the replica's clock to harness time.
func (r *replica) real(reading time.Duration) float64 { return float64(reading) / (1 + r.rate) }

// hold runs a workload on the replica until ctx ends.
func (r *replica) hold(
	ctx context.Context,
	o workload.HoldOptions,
	run func(context.Context, workload.HoldOptions) error,
) error {
	client, err := client.Dial(r.cluster.Endpoints(), client.WithDialer(r.cluster.dialFrom(clientHost(1+r.number))))
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	o.Store = client
	o.Clock = r.clock
	o.Now = r.now
	o.Resource = resource{r, o.Resource}
	o.Sink = viewRecorder{r, o.Sink}
	return run(ctx, o)
}

// resource blocks writes while the replica is paused.
type resource struct {
	replica *replica
	workload.Resource
}

func (s resource) Write(attempt reporter.Write) (reporter.Write, error) {
	s.replica.awaitResume()
	return s.Resource.Write(attempt)
}

// viewRecorder converts the replica's reports to harness time, rounding intervals inward.
type viewRecorder struct {
	replica *replica
	sink    workload.HoldSink
}

func (v viewRecorder) Held(g reporter.Grant, span reporter.Span) {
	from := math.Ceil(v.replica.real(span.From))
	until := math.Floor(v.replica.real(span.Until))
	if from < until {
		v.sink.Held(g, reporter.Span{From: time.Duration(from), Until: time.Duration(until)})
	}
}

func (v viewRecorder) Released(g reporter.Grant, at time.Duration) {
	v.sink.Released(g, time.Duration(v.replica.real(at)))
}

func (v viewRecorder) Fenced(g reporter.Grant, at time.Duration) {
	v.sink.Fenced(g, time.Duration(v.replica.real(at)))
}

func (v viewRecorder) Wrote(attempt reporter.Write) { v.sink.Wrote(attempt) }
