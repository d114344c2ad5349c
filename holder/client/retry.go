package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/api/wire"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// maxTry bounds one try, so that a node that does not answer does not use up the caller's time.
// A try's share is a third of the time left, and at least [retry.MinTry].
const maxTry = 2 * time.Second

type service = leasepb.LeaseServiceClient

// answered is the response of any method.
type answered interface {
	GetLeader() *leasepb.Leader
}

// rpc is one call of a method. It may take several tries.
type rpc[R answered] struct {
	// operation says in errors what was asked for.
	operation fmt.Stringer
	effect    wire.Effect
	// do makes one try.
	do func(context.Context, service) (R, error)
	// newRequestID is called for a refusal after a try whose outcome is unknown. If it returns
	// true, do has a new request id, and the call continues. May be nil.
	newRequestID func(refusal error) bool
	// onTry is called with the error of each try that was not served. May be nil.
	onTry func(error)
	// minTry gives each try more than its share of the time left, up to maxTry. May be 0.
	minTry time.Duration
	// unknown is the error of a try before this call whose outcome is unknown. May be nil.
	unknown error
}

func operationOf(op lease.Op, key string) wire.OperationName {
	return wire.OperationName{Name: op.String(), Key: key}
}

// malformed returns the error for an answer that cannot be decoded, because of err. It returns
// nil for nil.
func (r rpc[R]) malformed(err error) error {
	switch {
	case err == nil:
		return nil
	case r.effect == wire.Mutates:
		return fmt.Errorf("%s: %w: %w", r.operation, lease.ErrOutcomeUnknown, err)
	default:
		return fmt.Errorf("%s: %w: %w", r.operation, lease.ErrUnavailable, err)
	}
}

// explain returns the error for a failed try at addr. Errors that a server has sent name the
// operation themselves.
func (r rpc[R]) explain(addr string, failed error) error {
	err := wire.FromCall(failed, r.effect)
	if wire.Answered(failed) || lease.CodeOf(failed) != "" {
		return err
	}
	return fmt.Errorf("%s at %s: %w", r.operation, addr, err)
}

// mutate makes the call r, a mutation. Each try sets sent to its sending time. Tries are
// sequential, so sent belongs to the answered try when the call returns.
func mutate[R interface {
	answered
	GetAnswer() *leasepb.Answer
}](ctx context.Context, c *Client, r rpc[R], sent *time.Duration,
) (lease.Answer, error) {
	r.effect = wire.Mutates
	resp, err := call(ctx, c.conns, r)
	if err != nil {
		return lease.Answer{}, err
	}
	answer, err := wire.AnswerFromProto(resp.GetAnswer())
	if err != nil {
		return lease.Answer{}, r.malformed(err)
	}
	answer.SentAt = *sent
	return answer, nil
}

// mutateBatch makes the call r, a batch of n mutations, and returns the outcome of each.
func mutateBatch[R interface {
	answered
	GetResults() []*leasepb.MutationResult
}](ctx context.Context, c *Client, r rpc[R], n int,
) ([]lease.Outcome, error) {
	var unknown error // of the latest try with an unknown outcome
	observe := r.onTry
	r.effect = wire.Mutates
	r.onTry = func(err error) {
		if errors.Is(err, lease.ErrOutcomeUnknown) {
			unknown = err
		}
		if observe != nil {
			observe(err)
		}
	}
	resp, err := call(ctx, c.conns, r)
	if err != nil {
		return nil, err
	}
	outcomes, err := wire.OutcomesFromProto(resp, n)
	if unknown != nil {
		for i := range outcomes {
			outcomes[i].Err = lease.KeepUnknown(unknown, outcomes[i].Err)
		}
	}
	return outcomes, err
}

// read sends a linearizable read to the leader, like a mutation, and a stale one to the endpoints
// in their order.
func read[R answered](ctx context.Context, c *Client, consistency lease.Consistency, r rpc[R]) (R, error) {
	r.effect = wire.Reads
	if consistency != lease.Stale {
		return call(ctx, c.conns, r)
	}
	resp, err := callAny(ctx, c.conns, wire.Reads, func(ctx context.Context, conn grpc.ClientConnInterface) (R, error) {
		return r.do(ctx, leasepb.NewLeaseServiceClient(conn))
	})
	if errors.Is(err, lease.ErrUnavailable) {
		err = fmt.Errorf("%s: %w", r.operation, err)
	}
	return resp, err
}

// call sends r to the leader, or to one endpoint after the other while no leader is known, until
// it is answered or ctx ends. r must be safe to repeat: a read, or a mutation whose repetition
// finds it done.
func call[R answered](ctx context.Context, c *conns, r rpc[R]) (R, error) {
	var none R
	var last lastError
	unknown := r.unknown // of the latest try with an unknown outcome
	for n := 0; ; n++ {
		target, err := c.pick()
		if err != nil {
			return none, retry.GiveUp(ctx, err, unknown)
		}
		began, share := time.Now(), tryTimeout(ctx)
		tryCtx, cancel := context.WithTimeout(c.traced(ctx), max(share, min(r.minTry, maxTry)))
		resp, failed := r.do(tryCtx, leasepb.NewLeaseServiceClient(target.conn))
		unserved := c.noteTry(tryCtx, target.addr, failed)
		cancel()
		if failed == nil {
			c.noteAnswer(target, wire.LeaderFromProto(resp.GetLeader()))
			return resp, nil
		}
		err = r.explain(target.addr, failed)
		if unserved && r.onTry != nil {
			r.onTry(&retry.TryError{Addr: target.addr, Err: err})
		}
		switch {
		case errors.Is(err, lease.ErrOutcomeUnknown):
			unknown = err
		case errors.Is(err, lease.ErrUnavailable):
		case unknown != nil && r.newRequestID != nil && r.newRequestID(err):
		default:
			c.noteAnswer(target, wire.LeaderOf(failed))
			return none, lease.KeepUnknown(unknown, err)
		}
		if ctx.Err() == nil || time.Since(began) >= share { // otherwise the node had too little time
			c.noteFailure(target, failed)
		}
		last.add(ctx, failed, err)
		if last.onlyForeign(c, target.addr, failed) || !retry.Pause(ctx, n) {
			return none, retry.GiveUp(ctx, last.err, unknown)
		}
	}
}

// lastError is the most useful error of several tries: the latest one. An answer of a node takes
// precedence over a failure to reach one, and both over a try that was cut short.
type lastError struct {
	err      error
	answered bool
	foreign  []string // addresses at which another cluster has rejected the call
}

// onlyForeign records a failure at addr, and reports whether all addresses of c lead to other clusters.
func (t *lastError) onlyForeign(c *conns, addr string, failed error) bool {
	t.foreign = slices.DeleteFunc(t.foreign, func(a string) bool { return a == addr })
	if wrongCluster(failed) != nil {
		t.foreign = append(t.foreign, addr)
	}
	return !slices.ContainsFunc(c.addresses(), func(a string) bool { return !slices.Contains(t.foreign, a) })
}

// add considers err, which explains the failure of a try.
func (t *lastError) add(ctx context.Context, failed, err error) {
	answered := wire.Answered(failed)
	if t.err == nil || ctx.Err() == nil && (answered || !t.answered) {
		t.err, t.answered = err, answered
	}
}

// Answered reports whether err is the answer of a node. It is for errors of a [Client] with the
// code UNAVAILABLE or OUTCOME_UNKNOWN: if it returns true, the endpoints are right, and the
// cluster cannot serve.
func Answered(err error) bool { return wire.Told(err) }

// callAny calls do at the endpoints in their order, round after round, until one has answered or
// ctx ends. do must be safe to repeat.
func callAny[R any](ctx context.Context, c *conns, effect wire.Effect, do func(context.Context, grpc.ClientConnInterface) (R, error)) (R, error) {
	return callAmong(ctx, c, c.addresses, effect, do)
}

// callAmong is callAny for the given addresses.
func callAmong[R any](ctx context.Context, c *conns, addresses func() []string, effect wire.Effect, do func(context.Context, grpc.ClientConnInterface) (R, error)) (R, error) {
	var none R
	var last lastError
	var unknown error // of the latest try with an unknown outcome
	for n := 0; ; n++ {
		for _, addr := range addresses() {
			conn, err := c.conn(addr)
			if err != nil {
				return none, retry.GiveUp(ctx, err, unknown)
			}
			tryCtx, cancel := context.WithTimeout(c.traced(ctx), tryTimeout(ctx))
			resp, failed := do(tryCtx, conn)
			c.noteTry(tryCtx, addr, failed)
			cancel()
			if failed == nil {
				return resp, nil
			}
			err = wire.FromCall(failed, effect)
			if errors.Is(err, lease.ErrOutcomeUnknown) {
				unknown = fmt.Errorf("at %s: %w", addr, err)
			} else if !errors.Is(err, lease.ErrUnavailable) {
				return none, lease.KeepUnknown(unknown, err)
			}
			last.add(ctx, failed, fmt.Errorf("no answer from any endpoint, last tried %s: %w", addr, err))
			if ctx.Err() != nil || last.onlyForeign(c, addr, failed) {
				return none, retry.GiveUp(ctx, last.err, unknown)
			}
		}
		if !retry.Pause(ctx, n) {
			return none, retry.GiveUp(ctx, last.err, unknown)
		}
	}
}

// tryTimeout returns how long the next try may take.
func tryTimeout(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return maxTry
	}
	return min(maxTry, max(retry.MinTry, time.Until(deadline)/3))
}

// noteTry records the end of a try at addr under ctx for the log of outages. It reports whether
// the try was not served although it had its time.
func (c *conns) noteTry(ctx context.Context, addr string, failed error) bool {
	if failed != nil && errors.Is(ctx.Err(), context.Canceled) { // cancelled by the caller
		return false
	}
	err := wire.FromCall(failed, wire.Reads)
	if !retry.Unserved(err) {
		c.availability.Served()
		return false
	}
	c.availability.Failed(addr, err)
	return true
}
