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

// attemptFunc makes one attempt. Several may run concurrently.
type attemptFunc[R any] = func(context.Context, grpc.ClientConnInterface) (R, error)

type service = leasepb.LeaseServiceClient

// method returns the attemptFunc that sends request to m, as in method(service.Renew, request).
func method[P, R any](m func(service, context.Context, P, ...grpc.CallOption) (R, error), request P) attemptFunc[R] {
	return func(ctx context.Context, conn grpc.ClientConnInterface) (R, error) {
		return m(leasepb.NewLeaseServiceClient(conn), ctx, request)
	}
}

// rpc describes one call of a method, for [call] to run. The method must be idempotent, because there may be several
// attempts. A failed attempt is retried. A slow one is "hedged": a duplicate is sent while it is still open.
//
// Most calls go to the leader, and set only the first three fields. The others are optional.
type rpc[R any] struct {
	operation fmt.Stringer // names a call to the leader in errors
	effect    wire.Effect  // Reads or Mutates; only a mutation can have an unknown outcome
	do        attemptFunc[R]

	// Where and when attempts are sent.
	targets func() []string // the addresses to try, in order, instead of the leader
	class   callClass       // decides when an attempt counts as slow
	renews  bool            // it keeps leases alive, so it gets the budget first

	// The clocks to read when an attempt is sent. A holder computes its deadline from that time, [lease.Result.SentAt].
	clock    lease.Clock
	renewals []lease.RenewRequest // for a batch, in which each request has its own Clock

	// How attempts that fail or get no response are reported.
	onAttempt func(error) // optional
	quiet     bool        // nobody waits for the call: do not report them, spend only spare tokens, and earn none

	// unknownErr is the error of the latest attempt that may have been applied, or nil. [call] starts from it, and
	// updates it. That matters to [Client.acquire], which can run one rpc again with a new request ID, or continue a
	// wait that has lost a response. A failure then still reports an unknown outcome, not that nothing was applied.
	unknownErr error
}

func (r *rpc[R]) priority() retry.Priority {
	switch {
	case r.renews:
		return retry.Urgent
	case r.quiet:
		return retry.Spare
	default:
		return retry.Normal
	}
}

func (r *rpc[R]) toLeader() bool { return r.targets == nil }

// hedgeFloor returns the least time that an attempt gets before it is hedged.
func (r *rpc[R]) hedgeFloor() time.Duration {
	switch {
	case !r.toLeader():
		return slowHedgeDelay // the latency of such a call is unrelated to that of lease operations
	case r.class == ordinaryCall:
		return minHedgeDelay // short, so that a hung node delays the call only briefly
	default: // a session or a batch of renewals
		return batchHedgeDelay // the leader may delay a session's renewal by 400 ms, to commit many together
	}
}

func operationOf(op lease.Op, key string) wire.OperationName {
	return wire.OperationName{Name: op.String(), Key: key}
}

// named adds the call's operation to err, if it has one.
func (r *rpc[R]) named(err error) error {
	if r.operation == nil {
		return err
	}
	return fmt.Errorf("%s: %w", r.operation, err)
}

// malformed wraps an error from decoding a response, or returns nil for nil. A mutation may have been applied although
// its response is unreadable, so its outcome is unknown.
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

// explain converts the gRPC error of an attempt at addr to an error of package lease, and adds the context that its
// message lacks.
func (r *rpc[R]) explain(c *conns, addr string, grpcErr error) error {
	err := wire.FromCall(grpcErr, r.effect)
	addr = c.dialer.describe(addr)
	if wire.IsServerStatus(grpcErr) { // a node has responded, and its message already names the operation
		return err
	}

	// No node has responded. If the call has its own targets, say which of them were tried.
	if !r.toLeader() {
		return r.explainNoResponse(c, addr, err)
	}

	// An error of package lease comes from this client, which may have noticed that the cluster has lost data, for
	// example. Any other error comes from the transport, and lacks the operation and the address.
	if fromThisClient := lease.CodeOf(grpcErr) != ""; fromThisClient {
		return err
	}
	return fmt.Errorf("%s at %s: %w", r.operation, addr, err)
}

// explainNoResponse adds to err which of r's targets have not responded. It returns a rejection unchanged.
func (r *rpc[R]) explainNoResponse(c *conns, addr string, err error) error {
	unserved := errors.Is(err, lease.ErrUnavailable) || errors.Is(err, lease.ErrOutcomeUnknown)
	if !unserved {
		return err
	}
	targetsAllEndpoints := len(r.targets()) >= len(c.endpoints)
	if targetsAllEndpoints {
		return fmt.Errorf("no response from any endpoint, last tried %s: %w", addr, err)
	}
	return fmt.Errorf("no response from %s: %w", addr, err)
}

// mutate sends a mutation to the leader, and decodes its result.
func mutate(ctx context.Context, c *Client, r *rpc[*leasepb.Result]) (lease.Result, error) {
	r.effect = wire.Mutates
	reply, err := callTimed(ctx, c.conns, r)
	if err != nil {
		return lease.Result{}, err
	}
	result, err := wire.ResultFromProto(reply.resp)
	if err != nil {
		return lease.Result{}, r.malformed(err)
	}
	result.SentAt = reply.sentAt
	return result, nil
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
	return call(ctx, c, &rpc[R]{effect: wire.Reads, targets: c.reachable, do: do})
}
