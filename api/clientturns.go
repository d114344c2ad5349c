package api

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/limiter"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
)

const (
	// clientCalls is how many calls of one kind a flow has in progress. It is large so that they share
	// a commit on a slow disk; the leader's queue keeps them from delaying other flows.
	clientCalls = 1000
	// clientListings is the same for calls that return a page.
	clientListings = 32
	// clientWaiting is how many more may wait for their turn, if the [CallBudget] allows.
	clientWaiting = 32_000
	// throttledWaiting is the number of waiting calls from which a flow counts as flooding.
	throttledWaiting = 100
	// throttledTime is the longest pause for such a flow.
	throttledTime = 100 * time.Millisecond
	// throttledPageFactor is how many times as long as a page of such a client took its next one
	// waits, up to throttledTime.
	throttledPageFactor = 9
	// renewalsPerCall is how many requests of a batch count as one call. A flow has 7 full batches in
	// progress, whose results can take 5 MiB each. Nothing else limits those of forwarded batches.
	renewalsPerCall = 8
	// acquireBytesPerCall is how many bytes of an acquire count as one call. Large acquires would
	// otherwise fill every log entry, and a renewal waits for the entries in flight.
	acquireBytesPerCall = 128
	// queueTime is how long a new watch counts as a call. After that it costs next to nothing.
	queueTime = 20 * time.Millisecond
)

// clientTurns are the turns of the flows on one port, so that none of them delays the others.
type clientTurns struct {
	calls, renewals *limiter.Limiter
	// batches are for batches of renewals. A single renewal does not wait behind them: clients take
	// its delay for a failed node, and send their batches again through another one.
	batches *limiter.Limiter
	// polls are for waiting acquires until they are parked.
	polls *limiter.Limiter
	// pages are for what takes a processor for long: pages of listings, histories and watches.
	pages *limiter.Limiter
	// listings are for calls that get a page, which first wait for their client to read. Without
	// turns of their own they would block their flow's other calls.
	listings *limiter.Limiter
	// handshakes are for new connections, whose client is known by its address only.
	handshakes *limiter.Limiter
	// reads are for [clientTurns.yield].
	reads *limiter.Limiter
}

func newClientTurns() *clientTurns {
	each := func(most int) *limiter.Limiter {
		return limiter.New(limiter.Limits{Work: most, Waiting: clientWaiting, RetryAfter: busyRetryAfter})
	}
	processors := max(1, runtime.GOMAXPROCS(0)/2)
	return &clientTurns{
		calls: each(clientCalls), polls: each(clientCalls), reads: each(processors),
		pages: each(processors), listings: each(clientListings), handshakes: each(processors),
		renewals: limiter.New(limiter.Limits{Work: clientCalls, Waiting: clientWaiting}),
		batches:  limiter.New(limiter.Limits{Work: clientCalls, Waiting: clientWaiting}),
	}
}

// register registers the gauge of waiting calls.
func (c *clientTurns) register(registry prometheus.Registerer) error {
	err := registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_throttled_calls",
		Help: "Calls on this node that wait since their client has many in progress already.",
	}, func() float64 {
		return float64(c.calls.AllWaiting() + c.polls.AllWaiting() + c.renewals.AllWaiting() + c.batches.AllWaiting() + c.pages.AllWaiting() + c.listings.AllWaiting())
	}))
	if err != nil {
		return fmt.Errorf("register the metric of throttled calls: %w", err)
	}
	return nil
}

// floods reports whether a client sends far more calls than it is served.
func (c *clientTurns) floods(client string) bool {
	return c.calls.Waiting(client)+c.listings.Waiting(client) >= throttledWaiting
}

// takePage waits for the turn of a page of that client. While the client floods the node, the turn
// is followed by a pause: its pages would otherwise keep half of the processors busy.
func (c *clientTurns) takePage(ctx context.Context, client string) (done func(), err error) {
	done, err = c.pages.Take(ctx, client, 1)
	if err != nil || !c.floods(client) {
		return done, err
	}
	began, end := time.Now(), done
	return func() { time.AfterFunc(min(throttledPageFactor*time.Since(began), throttledTime), end) }, nil
}

// yield lets runnable goroutines go before a connection of the flow starts more calls. gRPC starts a
// goroutine for each call that it reads, and the Go scheduler knows no flows: without this, a burst on
// many connections puts thousands of them ahead of raft and other flows. An idle node does not wait.
func (c *clientTurns) yield(name string) {
	if done, err := c.reads.Take(context.Background(), name, 1); err == nil {
		defer done()
	}
	runtime.Gosched()
}

// unary is an interceptor that has each call wait for its client's turn.
func (c *clientTurns) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	name := flow.Of(ctx)
	if name == "" || req == nil { // a node's own call, a health check, or rejected already
		return handle(ctx, req)
	}
	kind := c.kindOf(info.FullMethod, req)
	if isRenewal(info.FullMethod) {
		ctx = flow.WithArrival(ctx)
	}
	done, err := kind.Take(ctx, name, weightOf(req))
	if err != nil {
		connOf(ctx).noteRejection()
		return nil, err
	}
	if kind == c.polls {
		done = sync.OnceFunc(done)
		ctx = flow.OnPark(ctx, done)
	}
	defer done()
	return handle(ctx, req)
}

// weightOf returns how many slots req takes.
func weightOf(req any) int {
	if r, ok := req.(*leasepb.AcquireRequest); ok {
		return 1 + proto.Size(r)/acquireBytesPerCall
	}
	return 1 + batched(req)/renewalsPerCall
}

func (c *clientTurns) kindOf(method string, req any) *limiter.Limiter {
	if _, ok := req.(*leasepb.BatchRenewRequest); ok {
		return c.batches
	}
	if isRenewal(method) {
		return c.renewals
	}
	switch r := req.(type) {
	case interface{ GetPageSize() int32 }: // see budgetPages
		return c.listings
	case *leasepb.AcquireRequest:
		if r.GetWaitMs() > 0 {
			return c.polls
		}
	}
	return c.calls
}

// atMost returns a function that calls done unless that was done after d.
func atMost(d time.Duration, done func()) func() {
	timer := time.AfterFunc(d, done)
	return func() {
		if timer.Stop() {
			done()
		}
	}
}
