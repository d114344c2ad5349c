package admission

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// In this file, a "flow" is one client, which is known by its authenticated identity or else by its address.

const (
	// callOverhead is the approximate memory of a call without its request: a goroutine with its
	// stack, and gRPC's data.
	callOverhead = 16 << 10
	// ElementOverhead is the approximate memory of an empty element of a batch.
	ElementOverhead = 128
	// requestCopies is how often a request is in memory while it is handled.
	requestCopies = 2
	// 1/renewalShare of a budget is set aside for renewals and releases, so that a flood of other calls costs
	// nobody a lease.
	renewalShare = 4
	// flowFactor shares memory between flows: a flow may use at most that many times the bytes that are still
	// free. Of 100 MiB, a lone flow gets 80, which leaves 20 free. A second flow can then get 16, which leaves
	// 4, and so on. So the largest flow is rejected first, and a small one still finds memory. Network switches
	// share their buffers like this: Choudhury and Hahne, "Dynamic queue length thresholds".
	flowFactor = 4
	// busyRetryAfter is the retry delay in a rejection for overload. Without a delay, a holder would take the rejection
	// of an acquire as permanent, and give up. Renewals get no delay, because their leases could expire meanwhile.
	busyRetryAfter = time.Second
)

// CallBudget limits the memory for the calls on one node, including queued and forwarded ones, and
// shares it between flows. A call beyond it is rejected with a [*lease.ExhaustedError] before its
// request is read. It is safe for concurrent use.
type CallBudget struct {
	renewals, others budgetShare
}

// budgetShare is the part of a budget for one kind of call. It tracks the bytes of each flow, that
// is, of each client.
type budgetShare struct {
	limit      int64
	retryAfter time.Duration

	mu    sync.Mutex
	used  int64
	flows map[string]int64 // Invariant: the values are positive, and their sum is used.
}

// NewCallBudget returns a budget of that many bytes: a quarter for renewals and releases, the rest
// for other calls.
func NewCallBudget(bytes uint64) *CallBudget {
	return &CallBudget{
		renewals: budgetShare{limit: int64(bytes / renewalShare), flows: map[string]int64{}},
		others: budgetShare{
			limit:      int64(bytes - bytes/renewalShare),
			retryAfter: busyRetryAfter,
			flows:      map[string]int64{},
		},
	}
}

// Register registers the gauge of bytes in use.
func (b *CallBudget) Register(registry prometheus.Registerer) error {
	err := registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_call_bytes",
		Help: "Estimated bytes in use by calls in progress on this node, including calls forwarded to it.",
	}, func() float64 { return float64(b.renewals.total() + b.others.total()) }))
	if err != nil {
		return fmt.Errorf("register call budget metric: %w", err)
	}
	return nil
}

// CallBytes estimates the memory of a call from the encoded size of its request, and the number of
// its repeated elements.
func CallBytes(size, elements int) int {
	return callOverhead + requestCopies*size + elements*ElementOverhead
}

// IsRenewal reports whether method is one that the holders of leases depend on.
func IsRenewal(method string) bool {
	switch method {
	case leasepb.LeaseService_Renew_FullMethodName, leasepb.LeaseService_BatchRenew_FullMethodName,
		leasepb.LeaseService_OpenSession_FullMethodName, leasepb.LeaseService_RenewSession_FullMethodName,
		leasepb.LeaseService_Release_FullMethodName, leasepb.LeaseService_BatchRelease_FullMethodName:
		return true
	}
	return false
}

// Reserve counts bytes against the flow of ctx, until release is called. It does not use the share
// of renewals.
func (b *CallBudget) Reserve(ctx context.Context, bytes int) (release func(), err error) {
	r := b.NewReservation(ctx, false)
	if err := r.Add(bytes); err != nil {
		return nil, err
	}
	return r.Release, nil
}

// Reservation is the memory of one call. It is not safe for concurrent use. A nil Reservation counts
// nothing.
type Reservation struct {
	share *budgetShare
	flow  string
	bytes int64
}

// NewReservation returns an empty reservation for the flow of ctx. renewal selects the share that is set aside
// for the methods of [IsRenewal].
func (b *CallBudget) NewReservation(ctx context.Context, renewal bool) *Reservation {
	share := &b.others
	if renewal {
		share = &b.renewals
	}
	return &Reservation{share: share, flow: flow.Of(ctx)}
}

// Add grows the reservation, or fails if the flow would use too much of the share (see
// [flowFactor]). It makes no difference whether a call reserves its bytes in one step or in
// several.
func (r *Reservation) Add(bytes int) error {
	if r == nil || bytes == 0 {
		return nil
	}
	s := r.share
	n := int64(bytes)
	s.mu.Lock()
	defer s.mu.Unlock()

	// Leave out what this call has reserved so far, so that the result does not depend on the number of steps.
	usedByOtherCalls := s.flows[r.flow] - r.bytes
	freeAfterwards := s.limit - s.used - n
	if usedByOtherCalls > flowFactor*freeAfterwards {
		return &lease.ExhaustedError{
			Resource:   "bytes for calls of this kind, shared between the clients of this node",
			Limit:      uint64(s.limit),
			RetryAfter: s.retryAfter,
		}
	}

	s.used += n
	s.flows[r.flow] += n
	r.bytes += n
	return nil
}

// Release empties the reservation.
func (r *Reservation) Release() {
	if r == nil || r.bytes == 0 {
		return
	}
	s := r.share
	s.mu.Lock()
	defer s.mu.Unlock()
	s.used -= r.bytes
	s.flows[r.flow] -= r.bytes
	if s.flows[r.flow] == 0 {
		delete(s.flows, r.flow)
	}
	r.bytes = 0
}

func (s *budgetShare) total() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.used
}

func (s *budgetShare) usedBy(name string) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.flows[name]
}

// LimitNewWaiters is an interceptor that rejects a new waiter once its flow uses half of the memory that it could.
//
// A waiter is a client that waits for a held key. It sends a series of acquires ("polls"), each shortly before the
// previous one ends, and loses its position in the queue if one is rejected. So existing waiters briefly need memory
// for two polls each, and the other half is kept for them.
//
// A waiter is new if its waited_ms is 0. A client can lie about that, but gains nothing over other flows, because this
// limit only protects a flow from itself.
func (b *CallBudget) LimitNewWaiters(
	ctx context.Context,
	req any,
	_ *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	if r, ok := req.(*leasepb.AcquireRequest); ok && r.GetWaitMs() > 0 && r.GetWaitedMs() == 0 {
		if err := b.checkFlowWithinHalf(ctx, "waiting acquires"); err != nil {
			return nil, err
		}
	}
	return handle(ctx, req)
}

// ReserveWatch reserves memory for a watch whose request has that size, until release is called. A watch stays
// open indefinitely, so it is rejected once its flow uses half of the memory that it could. That leaves the
// rest for the flow's other calls.
func (b *CallBudget) ReserveWatch(ctx context.Context, size int) (release func(), err error) {
	if err := b.checkFlowWithinHalf(ctx, "watches"); err != nil {
		return nil, err
	}
	return b.Reserve(ctx, CallBytes(size, 0))
}

// checkFlowWithinHalf rejects a call of the named kind if its flow uses more than half of its maximum.
func (b *CallBudget) checkFlowWithinHalf(ctx context.Context, kind string) error {
	flowMaximum := b.others.limit * flowFactor / (flowFactor + 1) // what a lone flow can get: four fifths
	limit := flowMaximum / 2
	if b.others.usedBy(flow.Of(ctx)) > limit {
		return &lease.ExhaustedError{
			Resource:   "bytes for " + kind + " of one client at this node",
			Limit:      uint64(limit),
			RetryAfter: busyRetryAfter,
		}
	}
	return nil
}
