package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file connects the methods of [Client] to [call], the loop that retries failed attempts and "hedges" slow
// ones, by sending another without canceling the first. A method describes its request in an [rpc], and sends it
// with one of these:
//
//	mutate, mutateBatch  a change of leases, sent to the leader
//	read                 a read, sent to the leader unless it may be stale
//	readAny              a read that any node can serve
//	administer           a change of the cluster itself
//
// An attempt's error has two forms. grpcErr is what gRPC returned, and [rpc.explain] turns it into an error of
// package lease for the caller.

// attemptFunc makes one attempt. Several may run concurrently.
type attemptFunc[R any] = func(context.Context, grpc.ClientConnInterface) (R, error)

type service = leasepb.LeaseServiceClient

// method returns the attemptFunc that sends request to m, as in method(service.Renew, request).
func method[P, R any](m func(service, context.Context, P, ...grpc.CallOption) (R, error), request P) attemptFunc[R] {
	return func(ctx context.Context, conn grpc.ClientConnInterface) (R, error) {
		return m(leasepb.NewLeaseServiceClient(conn), ctx, request)
	}
}

// rpc describes one call of a method, which must be idempotent.
type rpc[R any] struct {
	// operation names the request in errors. It is unused if targets is set.
	operation fmt.Stringer
	effect    wire.Effect // Reads or Mutates; only a mutation can have an unknown outcome
	do        attemptFunc[R]
	// targets returns the addresses to try, in order. It is nil for a call to the leader.
	targets func() []string
	// onAttempt is called for each attempt that was not served, or stays silent. May be nil.
	onAttempt func(error)
	// hedges replaces the default policy of when to hedge, for calls that take longer than others. May be nil.
	hedges *hedgePolicy
	// weight is 0 except for large batches. The higher it is, the less often the call is repeated; see
	// newExchange.
	weight int
	// quiet keeps the call out of the outage log, the client's warnings that the cluster is unavailable.
	quiet bool
	// unknownErr is the error of the latest attempt whose outcome is unknown, or nil. The call updates it.
	unknownErr error
}

func operationOf(op lease.Op, key string) wire.OperationName {
	return wire.OperationName{Name: op.String(), Key: key}
}

// malformed wraps an error from decoding a response. It returns nil for nil.
func (r *rpc[R]) malformed(err error) error {
	switch {
	case err == nil:
		return nil
	case r.effect == wire.Mutates:
		return fmt.Errorf("%s: %w: %w", r.operation, lease.ErrOutcomeUnknown, err)
	default:
		return fmt.Errorf("%s: %w: %w", r.operation, lease.ErrUnavailable, err)
	}
}

// explain returns the caller's error for a failed attempt at addr, and adds the context that its message lacks.
func (r *rpc[R]) explain(c *conns, addr string, grpcErr error) error {
	err := wire.FromCall(grpcErr, r.effect)
	addr = c.describe(addr)
	unserved := errors.Is(err, lease.ErrUnavailable) || errors.Is(err, lease.ErrOutcomeUnknown)
	switch {
	case wire.IsServerStatus(grpcErr): // a node's own message already names the operation
		return err
	case r.targets != nil && unserved:
		if len(r.targets()) < len(c.endpoints) { // the call was for a particular node
			return fmt.Errorf("no response from %s: %w", addr, err)
		}
		return fmt.Errorf("no response from any endpoint, last tried %s: %w", addr, err)
	case r.targets != nil: // there is no operation name to add
		return err
	case lease.CodeOf(grpcErr) != "": // the client has produced this error itself
		return err
	}
	return fmt.Errorf("%s at %s: %w", r.operation, addr, err)
}

// leaderHinter is a response that names the leader.
type leaderHinter interface{ GetLeader() *leasepb.Leader }

// timed is a response with the send time of its attempt. T is one clock reading, or a slice of them for a
// batch.
type timed[R leaderHinter, T any] struct {
	resp   R
	sentAt T
}

func (t timed[R, T]) GetLeader() *leasepb.Leader { return t.resp.GetLeader() }

// callTimed makes the call r, a mutation, and also returns when the successful attempt was sent, because a
// lease counts from then. Attempts can overlap, so each calls readClock, and attaches the reading to its own
// response.
func callTimed[R leaderHinter, T any](ctx context.Context, c *Client, r *rpc[R], readClock func() T) (R, T, error) {
	r.effect = wire.Mutates
	outer := rpc[timed[R, T]]{
		operation:  r.operation,
		effect:     r.effect,
		onAttempt:  r.onAttempt,
		hedges:     r.hedges,
		weight:     r.weight,
		unknownErr: r.unknownErr,
		do: func(ctx context.Context, conn grpc.ClientConnInterface) (timed[R, T], error) {
			sentAt := readClock()
			resp, err := r.do(ctx, conn)
			return timed[R, T]{resp, sentAt}, err
		},
	}
	t, err := call(ctx, c.conns, &outer)
	r.unknownErr = outer.unknownErr
	return t.resp, t.sentAt, err
}

// mutate makes the call r, a mutation. clock measures [lease.Result.SentAt], and may be nil.
func mutate(ctx context.Context, c *Client, r *rpc[*leasepb.Result], clock lease.Clock) (lease.Result, error) {
	resp, sentAt, err := callTimed(ctx, c, r, func() time.Duration { return reading(clock) })
	if err != nil {
		return lease.Result{}, err
	}
	result, err := wire.ResultFromProto(resp)
	if err != nil {
		return lease.Result{}, r.malformed(err)
	}
	result.SentAt = sentAt
	return result, nil
}

// mutateBatch sends a batch, and returns an outcome for each of its mutations.
//
// validationErrs has the validation error of each mutation, or nil. The request keeps a placeholder for an invalid
// one, so that the indexes match, and its outcome is that validation error. For a batch of renewals, pass the
// requests too: their clocks measure [lease.Result.SentAt].
func mutateBatch(
	ctx context.Context,
	c *Client,
	r *rpc[*leasepb.BatchResponse],
	validationErrs []error,
	renewals ...lease.RenewRequest,
) ([]lease.Outcome, error) {
	resp, sentAt, err := callTimed(ctx, c, r, func() []time.Duration { return readings(renewals) })
	if err != nil {
		return nil, err
	}
	outcomes, err := wire.OutcomesFromProto(resp, len(validationErrs))
	for i := range outcomes {
		o := &outcomes[i]
		switch {
		case validationErrs[i] != nil:
			*o = lease.Outcome{Err: validationErrs[i]}
		case o.Err != nil: // another attempt of the batch may still have applied this mutation
			o.Err = lease.KeepUnknown(r.unknownErr, o.Err)
		case len(sentAt) > 0: // a batch of renewals
			o.Result.SentAt = sentAt[i]
		}
	}
	return outcomes, err
}

// read sends a linearizable read to the leader, like a mutation, and a stale one to the endpoints
// in their order.
func read[R any](ctx context.Context, c *Client, consistency lease.Consistency, r *rpc[R]) (R, error) {
	r.effect = wire.Reads
	if consistency != lease.Stale {
		return call(ctx, c.conns, r)
	}
	resp, err := readAny(ctx, c.conns, r.do)
	if errors.Is(err, lease.ErrUnavailable) {
		err = fmt.Errorf("%s: %w", r.operation, err)
	}
	return resp, err
}

// readAny sends a read that any node can serve, trying the endpoints in order.
func readAny[R any](ctx context.Context, c *conns, do attemptFunc[R]) (R, error) {
	return call(ctx, c, &rpc[R]{effect: wire.Reads, targets: c.addresses, do: do})
}

// noteAttempt reports an attempt to the outage log. It returns true if the attempt was neither
// served nor canceled.
func (c *conns) noteAttempt(ctx context.Context, addr string, grpcErr error) bool {
	if grpcErr != nil && errors.Is(ctx.Err(), context.Canceled) { // canceled by the caller
		return false
	}
	err := wire.FromCall(grpcErr, wire.Reads)
	if !retry.Unserved(err) {
		c.failFast.Store(false) // WithFailFast applies only until the cluster first serves a call
		c.availability.Served()
		return false
	}
	c.availability.Failed(addr, err)
	return true
}
