package admission

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// FlowLimiters limits how many calls each client has in progress on a port, so that no client delays the others. A
// client is called a "flow", and is identified by its credentials or its address.
//
// There is a limiter for each kind of call, in which each flow has a number of slots. A call takes one or more of its
// flow's slots, and queues if they are in use. The kinds are separate so that they cannot block each other.
type FlowLimiters struct {
	// sessions is for renewals of sessions. All leases of a holder depend on such a renewal, so it must not wait behind
	// batches or releases.
	sessions *limiter
	// renewals is for renewing and releasing leases, and for opening sessions; see [IsRenewal].
	renewals *limiter
	// polls is for acquires that wait for a held key. A poll frees its slots once it has entered the key's wait queue.
	polls *limiter
	// listings is for calls that return a page. They can take long, because they may wait for the client to read.
	listings *limiter
	// calls is for all other calls.
	calls *limiter

	// The last two limiters are not for whole calls, but for steps that need much CPU.
	pages *limiter // building a page of a listing, history or watch
	reads *limiter // reading from the network; see [FlowLimiters.PacedRead]

	rounds rounds // orders the reads of all connections

	gosched func() // runtime.Gosched; tests replace it to simulate a busy node
}

const (
	// clientCalls is how many slots a flow has in most limiters. The number is large, so that many calls can share one
	// commit on a slow disk. They do not delay the commits of other flows, because the leader's queue is fair.
	clientCalls = 1000
	// clientListings is how many slots a flow has in the listings limiter.
	clientListings = 32
	// clientWaiting is how many calls of a flow may queue in each limiter, if the [CallBudget] has memory for them.
	clientWaiting = 32_000
)

// NewFlowLimiters returns idle limiters, which are safe for concurrent use. They count their queued
// calls in throttled, which is from [NewThrottledCalls].
func NewFlowLimiters(throttled *prometheus.GaugeVec) *FlowLimiters {
	limit := func(name string, slots int, retryAfter time.Duration) *limiter {
		return newLimiter(slots, clientWaiting, retryAfter, throttled.WithLabelValues(name))
	}
	const noRetryDelay = 0 // a lease could expire during a delay
	halfOfCPUs := max(1, runtime.GOMAXPROCS(0)/2)
	return &FlowLimiters{
		calls:    limit("calls", clientCalls, busyRetryAfter),
		renewals: limit("renewals", clientCalls, noRetryDelay),
		sessions: limit("sessions", clientCalls, noRetryDelay),
		polls:    limit("polls", clientCalls, busyRetryAfter),
		pages:    limit("pages", halfOfCPUs, busyRetryAfter),
		listings: limit("listings", clientListings, busyRetryAfter),
		reads:    limit("reads", halfOfCPUs, busyRetryAfter),
		rounds:   rounds{size: roundSize * runtime.GOMAXPROCS(0), gosched: runtime.Gosched},
		gosched:  runtime.Gosched,
	}
}

// NewThrottledCalls returns the unregistered gauge of the calls that wait, by the name of the limit.
// All limits of a node's API share it.
func NewThrottledCalls() *prometheus.GaugeVec {
	return prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "leasenode_throttled_calls",
		Help: "Calls that are waiting for an overload limit on this node, including calls forwarded to it.",
	}, []string{"limit"})
}

// AcquirePage waits for a slot to build a page.
func (c *FlowLimiters) AcquirePage(ctx context.Context, client string) (done func(), err error) {
	return c.pages.acquire(ctx, client, 1)
}

// Unary is an interceptor that applies the concurrency limit of the call's flow.
func (c *FlowLimiters) Unary(
	ctx context.Context,
	req any,
	info *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	name := flow.Of(ctx)
	// A node's own calls and health checks have no flow. A call without a request was rejected before it was
	// decoded.
	if name == "" || req == nil {
		return handle(ctx, req)
	}

	kind := c.kindOf(info.FullMethod, req)
	if IsRenewal(info.FullMethod) {
		// The leader detects overload by how long renewals wait, which must include their time in the queue
		// below.
		ctx = flow.WithArrival(ctx)
	}

	done, err := kind.acquire(ctx, name, weightOf(req))
	if err != nil {
		return nil, err
	}
	if kind == c.polls {
		// The handler calls flow.Park when the poll has entered the wait queue. That frees the slots early, so the
		// deferred done() must not free them again.
		done = sync.OnceFunc(done)
		ctx = flow.OnPark(ctx, done)
	}
	defer done()
	return handle(ctx, req)
}

const (
	// A batch takes one more slot for every renewalsPerCall requests. A full batch of 1,000 takes 126 slots, so a flow
	// can have 7 in progress. That limits memory: a batch can have 5 MiB of results, and nothing else limits those of
	// forwarded batches.
	renewalsPerCall = 8
	// An acquire takes one more slot for every acquireBytesPerCall bytes: 32 slots for 4,000 bytes. Otherwise
	// large acquires would fill every log entry, and renewals would wait for those entries to be written.
	acquireBytesPerCall = 128
)

// weightOf returns how many slots req takes. An ordinary call takes one.
func weightOf(req any) int {
	if r, ok := req.(*leasepb.AcquireRequest); ok {
		return 1 + proto.Size(r)/acquireBytesPerCall
	}
	return 1 + BatchSize(req)/renewalsPerCall
}

// kindOf returns the limiter for a call.
func (c *FlowLimiters) kindOf(method string, req any) *limiter {
	if _, ok := req.(*leasepb.RenewSessionRequest); ok {
		return c.sessions
	}
	if IsRenewal(method) {
		return c.renewals
	}

	switch r := req.(type) {
	case interface{ GetPageSize() int32 }:
		return c.listings
	case *leasepb.AcquireRequest:
		if r.GetWaitMs() > 0 {
			return c.polls
		}
	}
	return c.calls
}

// BatchSize returns the number of requests in a batch, or 0 if req is not a batch or is too large.
func BatchSize(req any) int {
	var n, limit int
	switch r := req.(type) {
	case *leasepb.BatchRenewRequest:
		n = len(r.GetRenewals())
		limit = lease.MaxBatchRenew
	case *leasepb.BatchReleaseRequest:
		n = len(r.GetReleases())
		limit = lease.MaxBatchRelease
	case *leasepb.RenewSessionRequest:
		n = len(r.GetReleases())
		limit = lease.MaxBatchRelease
	case *leasepb.RetireRequest:
		n = len(r.GetKeys())
		limit = lease.MaxBatchRetire
	}

	if n > limit {
		return 0
	}
	return n
}
