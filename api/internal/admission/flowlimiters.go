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

const (
	// clientCalls is how many slots a flow has for each kind of call. An ordinary call takes one. The number is
	// large, so that many calls can share one commit on a slow disk. They do not delay other flows there,
	// because the leader's queue of proposals is fair.
	clientCalls = 1000
	// clientListings is the same for calls that return a page.
	clientListings = 32
	// clientWaiting is how many more calls may be queued, if the [CallBudget] allows.
	clientWaiting = 32_000
	// A batch takes one more slot for every renewalsPerCall requests. A full batch of 1,000 takes 126 slots, so
	// a flow can have 7 in progress. Each can have 5 MiB of results, and for forwarded batches, nothing else
	// limits that memory.
	renewalsPerCall = 8
	// An acquire takes one more slot for every acquireBytesPerCall bytes: 32 slots for 4,000 bytes. Otherwise
	// large acquires would fill every log entry, and renewals would wait for those entries to be written.
	acquireBytesPerCall = 128
)

// FlowLimiters limits how many calls each flow (one client) has in progress on a port, so that no
// flow delays the others. A call takes one or more slots of the limiter for its kind, and queues if
// they are in use.
type FlowLimiters struct {
	// The renewals limiter is for renewing, releasing and opening sessions (see [IsRenewal]). The calls limiter is for
	// everything that has no other.
	calls, renewals *limiter
	// This limiter is for renewals of sessions. All leases of a holder depend on one, so it must not wait behind
	// batches or releases.
	sessions *limiter
	// This one is for "polls": acquires that wait for a held key. A poll returns its slots early, once it only waits in
	// the queue of its key.
	polls *limiter
	// This one is held only while a page of a listing, history or watch is built, which is CPU-heavy.
	pages *limiter
	// This one is held for the whole of a paged call, which may wait for the client to read. In a shared limiter, such
	// calls would block the flow's other calls.
	listings *limiter
	// This one is for reading from the network; see [FlowLimiters.PacedRead].
	reads   *limiter
	gosched func() // runtime.Gosched; tests replace it to simulate a busy node
}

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

// weightOf returns how many slots req takes.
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
