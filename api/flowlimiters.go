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
	// clientWaiting is how many more calls may be queued, if the [CallBudget] allows.
	clientWaiting = 32_000
	// throttledWaiting is the number of waiting calls from which a flow counts as flooding.
	throttledWaiting = 100
	// throttledTime is the longest delay for a flooding flow.
	throttledTime = 100 * time.Millisecond
	// throttledPageFactor is the delay after a flooding flow's page, as a multiple of the time that
	// the page took. throttledTime caps it.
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

// flowLimiters limits the concurrency of each flow on one port, so that no flow delays the others.
type flowLimiters struct {
	calls, renewals *limiter.Limiter
	// batches are for batches of renewals. A single renewal does not wait behind them: clients take
	// its delay for a failed node, and send their batches again through another one.
	batches *limiter.Limiter
	// polls are for waiting acquires until they are parked.
	polls *limiter.Limiter
	// pages are for CPU-heavy work: building pages of listings, histories and watches.
	pages *limiter.Limiter
	// listings are for paged calls, which may wait for the client to read. In a shared limiter they
	// would block the flow's other calls.
	listings *limiter.Limiter
	// handshakes are for new connections, whose client is known by its address only.
	handshakes *limiter.Limiter
	// reads are for [flowLimiters.yield].
	reads *limiter.Limiter
}

func newFlowLimiters() *flowLimiters {
	each := func(most int) *limiter.Limiter {
		return limiter.New(limiter.Limits{Work: most, Waiting: clientWaiting, RetryAfter: busyRetryAfter})
	}
	processors := max(1, runtime.GOMAXPROCS(0)/2)
	return &flowLimiters{
		calls: each(clientCalls), polls: each(clientCalls), reads: each(processors),
		pages: each(processors), listings: each(clientListings), handshakes: each(processors),
		renewals: limiter.New(limiter.Limits{Work: clientCalls, Waiting: clientWaiting}),
		batches:  limiter.New(limiter.Limits{Work: clientCalls, Waiting: clientWaiting}),
	}
}

// register registers the gauge of waiting calls.
func (c *flowLimiters) register(registry prometheus.Registerer) error {
	err := registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_throttled_calls",
		Help: "Calls queued on this node because their client has reached its concurrency limit.",
	}, func() float64 {
		return float64(c.calls.AllWaiting() + c.polls.AllWaiting() + c.renewals.AllWaiting() + c.batches.AllWaiting() + c.pages.AllWaiting() + c.listings.AllWaiting())
	}))
	if err != nil {
		return fmt.Errorf("register throttling metric: %w", err)
	}
	return nil
}

// floods reports whether a client sends far more calls than it is served.
func (c *flowLimiters) floods(client string) bool {
	return c.calls.Waiting(client)+c.listings.Waiting(client) >= throttledWaiting
}

// acquirePage waits for a slot to build a page. A flooding client's slot is released after a delay,
// because its pages would otherwise occupy half of the CPUs.
func (c *flowLimiters) acquirePage(ctx context.Context, client string) (done func(), err error) {
	done, err = c.pages.Acquire(ctx, client, 1)
	if err != nil || !c.floods(client) {
		return done, err
	}
	began, end := time.Now(), done
	return func() { time.AfterFunc(min(throttledPageFactor*time.Since(began), throttledTime), end) }, nil
}

// yield lets runnable goroutines go before a connection of the flow starts more calls. gRPC starts a
// goroutine for each call that it reads, and the Go scheduler knows no flows: without this, a burst on
// many connections puts thousands of them ahead of raft and other flows. An idle node does not wait.
func (c *flowLimiters) yield(name string) {
	if done, err := c.reads.Acquire(context.Background(), name, 1); err == nil {
		defer done()
	}
	runtime.Gosched()
}

// unary is an interceptor that applies the concurrency limit of the call's flow.
func (c *flowLimiters) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	name := flow.Of(ctx)
	if name == "" || req == nil { // a node's own call, a health check, or rejected already
		return handle(ctx, req)
	}
	kind := c.kindOf(info.FullMethod, req)
	if isRenewal(info.FullMethod) {
		ctx = flow.WithArrival(ctx)
	}
	done, err := kind.Acquire(ctx, name, weightOf(req))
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
	return 1 + batchSize(req)/renewalsPerCall
}

func (c *flowLimiters) kindOf(method string, req any) *limiter.Limiter {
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

// atMost calls done after d or when the returned function is called, whichever is first.
func atMost(d time.Duration, done func()) func() {
	timer := time.AfterFunc(d, done)
	return func() {
		if timer.Stop() {
			done()
		}
	}
}
