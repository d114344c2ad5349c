package workload

import (
	"context"
	"errors"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// Store is the subset of [lease.Store] that clients use. It must not retry a mutation with an
// unknown outcome: the abandoned attempt could be applied after the retry has returned, and no
// recorded operation would account for it.
type Store interface {
	Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error)
	Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error)
	Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error)
	Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error)
	Get(ctx context.Context, req lease.GetRequest) (lease.Result, error)
}

// Admin holds the admin operations. Clients send them only to stores that implement it.
type Admin interface {
	Evict(ctx context.Context, req lease.EvictRequest) (lease.Result, error)
	Retire(ctx context.Context, req lease.RetireRequest) ([]lease.Outcome, error)
}

// Endpoint is a store with the name under which it is recorded.
type Endpoint struct {
	// Node is the node's name, or "" if the store chooses.
	Node  string
	Store Store
}

// supports reports whether the endpoint supports kind.
func (e Endpoint) supports(kind history.Kind) bool {
	_, isAdmin := e.Store.(Admin)
	return isAdmin || !kind.IsAdmin()
}

// OpSink records operations. [history.Recorder] implements it.
type OpSink interface {
	NextID() int
	AddOp(op history.Op)
}

// invoker sends and records operations.
type invoker struct {
	now     func() time.Duration
	timeout time.Duration
	sink    OpSink
}

// invoke sends op once, and returns it with its outcome. It ignores the cancellation of ctx,
// because an abandoned operation has an unknown outcome, which weakens the checks.
func (a invoker) invoke(ctx context.Context, to Endpoint, op history.Op) history.Op {
	return a.invokeWithin(context.WithoutCancel(ctx), to, op)
}

// invokeWithin is like invoke, but abandons op when ctx is done.
func (a invoker) invokeWithin(ctx context.Context, to Endpoint, op history.Op) history.Op {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	op.ID = a.sink.NextID()
	op.Node = to.Node
	op.Attempts = 1
	op.Call = a.now()
	result, err := send(ctx, to.Store, op)
	op.Return = a.now()
	setOutcome(&op, result, err)
	a.sink.AddOp(op)
	return op
}

// send makes the call that op describes.
func send(ctx context.Context, store Store, op history.Op) (lease.Result, error) {
	switch op.Kind {
	case history.Acquire:
		return store.Acquire(ctx, lease.AcquireRequest{
			Key:       op.Key,
			Owner:     op.Owner,
			TTL:       op.TTL,
			RequestID: op.RequestID,
		})
	case history.Renew:
		return store.Renew(ctx, lease.RenewRequest{Key: op.Key, Owner: op.Owner, Epoch: op.Epoch, TTL: op.TTL})
	case history.Release:
		return store.Release(ctx, lease.ReleaseRequest{Key: op.Key, Owner: op.Owner, Epoch: op.Epoch})
	case history.Forget:
		return store.Forget(ctx, lease.ForgetRequest{Key: op.Key, Owner: op.Owner, Epoch: op.Epoch})
	case history.Evict, history.EvictNow:
		mode := lease.EvictAtEnd
		if op.Kind == history.EvictNow {
			mode = lease.EvictNow
		}
		return store.(Admin).Evict(ctx, lease.EvictRequest{Key: op.Key, Epoch: op.Epoch, Mode: mode, By: op.Client})
	case history.Retire, history.RetireWithFloor:
		return retire(ctx, store.(Admin), op)
	case history.GetStale:
		return store.Get(ctx, lease.GetRequest{Key: op.Key, Consistency: lease.Stale})
	default:
		return store.Get(ctx, lease.GetRequest{Key: op.Key, Consistency: lease.Linearizable})
	}
}

func retire(ctx context.Context, store Admin, op history.Op) (lease.Result, error) {
	mode := lease.RetireFree
	if op.Kind == history.RetireWithFloor {
		mode = lease.RetireWithFloor
	}
	outcomes, err := store.Retire(ctx, lease.RetireRequest{Keys: []string{op.Key}, Mode: mode, By: op.Client})
	if err != nil {
		return lease.Result{}, err
	}
	return outcomes[0].Result, outcomes[0].Err
}

// setOutcome stores a result or an error in op. The checkers rely on the difference between Unavailable, which
// means that op certainly had no effect, and Unknown. So an unrecognized error is Unknown.
func setOutcome(op *history.Op, result lease.Result, err error) {
	var (
		held      *lease.HeldError
		lost      *lease.LostError
		invalid   *lease.InvalidError
		exhausted *lease.ExhaustedError
		inUse     *lease.InUseError
	)
	reads := op.Kind == history.Get || op.Kind == history.GetStale
	switch {
	case err == nil:
		op.Outcome = history.OK
		op.Record = result.Record
		op.Changed = result.Changed
		op.Now = protocol.InstantFromMillis(result.Now.Millis())
		op.Remaining = result.Remaining
		return
	case reads: // a failed read has no effect
		op.Outcome = history.Unavailable
	case errors.Is(err, lease.ErrOutcomeUnknown):
		op.Outcome = history.Unknown
	case errors.Is(err, lease.ErrUnavailable):
		op.Outcome = history.Unavailable
	case errors.As(err, &held):
		op.Outcome = history.Held
		op.Record = held.Record
		op.Remaining = held.Remaining
	case errors.As(err, &lost):
		op.Outcome = history.Lost
		op.Record = lost.Record
		op.Remaining = lost.Remaining
	case errors.As(err, &invalid):
		op.Outcome = history.Invalid
	case errors.As(err, &exhausted) && exhausted.Key == "" && op.Kind != history.Acquire:
		// The limit is not one on keys or leases: the node is overloaded, and has refused the request.
		op.Outcome = history.Unavailable
	case errors.As(err, &exhausted):
		op.Outcome = history.Exhausted
	case errors.As(err, &inUse):
		op.Outcome = history.InUse
	default:
		op.Outcome = history.Unknown
	}
	op.Error = err.Error()
}
