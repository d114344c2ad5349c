package api

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

const (
	// callOverhead is the approximate memory of a call without its request: a goroutine with its
	// stack, and gRPC's data.
	callOverhead = 16 << 10
	// elementOverhead is the approximate memory of an empty element of a batch.
	elementOverhead = 128
	// requestCopies is how often a request is in memory while it is handled.
	requestCopies = 2
	// shortShare is the part of a budget for calls that do not wait for a key, above all
	// renewals: a quarter. The rest is for calls that wait, above all for a key.
	shortShare = 4
	// queuedShare is the memory for requests that wait for admission, as a fraction of the budget. It
	// is in addition to the other shares, so a client that fills it takes nothing from admitted calls.
	queuedShare = 8
)

// CallBudget limits the memory for the calls in progress on one node, including those that
// other nodes have forwarded. A call beyond it is refused with a [*lease.ExhaustedError] before
// anything is done. It is safe for concurrent use.
type CallBudget struct {
	short, waiting, queued budgetShare
}

// budgetShare is a part of a budget.
type budgetShare struct {
	limit int64
	used  atomic.Int64
}

// NewCallBudget returns a budget of that many bytes: a quarter for calls that do not wait for a
// key, the rest for waiting acquires.
//
// A waiting acquire sends its next poll before the previous one is answered, so it counts twice
// for a moment. So new acquires may use only half of the share: otherwise they could cause the
// refusal of a poll, and its acquire would lose its position in the queue.
func NewCallBudget(bytes uint64) *CallBudget {
	b := &CallBudget{}
	b.short.limit = int64(bytes / shortShare)
	b.waiting.limit = int64(bytes) - b.short.limit
	b.queued.limit = int64(bytes / queuedShare)
	return b
}

// register registers the gauge of bytes in use.
func (b *CallBudget) register(registry prometheus.Registerer) error {
	err := registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_call_bytes",
		Help: "Estimated bytes in use by calls in progress on this node, including calls forwarded to it.",
	}, func() float64 { return float64(b.short.used.Load() + b.waiting.used.Load() + b.queued.used.Load()) }))
	if err != nil {
		return fmt.Errorf("register the metric of calls in progress: %w", err)
	}
	return nil
}

// reserve reserves that many bytes, unless more than limit would be in use.
func (s *budgetShare) reserve(bytes, limit int64) error {
	if s.used.Add(bytes) > limit {
		s.used.Add(-bytes)
		return &lease.ExhaustedError{Resource: "bytes for calls of this kind at this node", Limit: uint64(limit)}
	}
	return nil
}

func callBytes(req proto.Message) int64 { return int64(callOverhead + requestCopies*proto.Size(req)) }

// decodedBytes estimates the memory of req, which is nil if it could not be decoded.
func decodedBytes(req any) int {
	m, _ := req.(proto.Message)
	return proto.Size(m) + batched(req)*elementOverhead
}

// wait counts a call that waits for its own client, until done is called. It can use as much as new
// acquires that wait for a key.
func (b *CallBudget) wait(req proto.Message) (done func(), err error) {
	bytes := callBytes(req)
	if err := b.waiting.reserve(bytes, b.waiting.limit/2); err != nil {
		return nil, err
	}
	return func() { b.waiting.used.Add(-bytes) }, nil
}

// queue counts a request that waits for admission, until done is called.
func (b *CallBudget) queue(bytes int) (done func(), err error) {
	if err := b.queued.reserve(int64(bytes), b.queued.limit); err != nil {
		return nil, err
	}
	return func() { b.queued.used.Add(-int64(bytes)) }, nil
}

// intercept is an interceptor that counts each call against the budget until it is answered.
func (b *CallBudget) intercept(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	m, ok := req.(proto.Message)
	if !ok || !strings.HasPrefix(info.FullMethod, ourServices) {
		return handle(ctx, req)
	}
	from, limit := &b.short, b.short.limit
	if acquire, ok := req.(*leasepb.AcquireRequest); ok && acquire.GetWaitMs() > 0 {
		from, limit = &b.waiting, b.waiting.limit
		if acquire.GetWaitedMs() == 0 {
			limit /= 2
		}
	}
	bytes := callBytes(m)
	if err := from.reserve(bytes, limit); err != nil {
		return nil, err
	}
	defer from.used.Add(-bytes)
	return handle(ctx, req)
}
