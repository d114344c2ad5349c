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

// replica is one holder: a machine with a clock of its own, that can be stopped. While
// it is, whatever the workload on it does next waits.
type replica struct {
	cluster *Cluster
	number  int
	rate    float64 // by how much its clock gains
	clock   *clock

	mu    sync.Mutex
	still chan struct{} // closed when it goes on; nil while it does
}

func newReplica(c *Cluster, number int, rate float64) *replica {
	return &replica{cluster: c, number: number, rate: rate, clock: newClock(rate)}
}

func (r *replica) setPaused(still bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case still && r.still == nil:
		r.still = make(chan struct{})
	case !still && r.still != nil:
		close(r.still)
		r.still = nil
	}
}

func (r *replica) stopped() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.still != nil
}

// pass returns when the replica is not stopped.
func (r *replica) pass() {
	r.mu.Lock()
	still := r.still
	r.mu.Unlock()
	if still != nil {
		<-still
	}
}

// now is the replica's clock, for who runs on it.
func (r *replica) now() time.Duration {
	r.pass()
	return r.clock.Monotonic()
}

// real returns when, in real time, the replica's clock has a reading.
func (r *replica) real(reading time.Duration) float64 { return float64(reading) / (1 + r.rate) }

// hold runs a workload on the replica until ctx ends.
func (r *replica) hold(ctx context.Context, o workload.HoldOptions, run func(context.Context, workload.HoldOptions) error) error {
	client, err := client.Dial(r.cluster.Endpoints(), client.WithDialer(r.cluster.dialFrom(clientHost(1+r.number))))
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	o.Store, o.Clock, o.Now = client, r.clock, r.now
	o.Resource, o.Sink = resource{r, o.Resource}, viewRecorder{r, o.Sink}
	return run(ctx, o)
}

// resource is what the replica writes to, whenever it is not stopped.
type resource struct {
	replica *replica
	workload.Resource
}

func (s resource) Write(attempt reporter.Write) (reporter.Write, error) {
	s.replica.pass()
	return s.Resource.Write(attempt)
}

// viewRecorder records in real time what the replica says on its own clock, to the side
// of too little where that rounds.
type viewRecorder struct {
	replica *replica
	sink    workload.HoldSink
}

func (v viewRecorder) Held(g reporter.Grant, span reporter.Span) {
	from, until := math.Ceil(v.replica.real(span.From)), math.Floor(v.replica.real(span.Until))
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
