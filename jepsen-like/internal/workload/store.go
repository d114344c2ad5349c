package workload

import (
	"context"
	"errors"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// Store is what clients need of a [lease.Store], as which each is one. To record one
// operation as one, a store must not try a mutation again that may have been done: a
// renewal that was given up can be done long after the one that took its place was
// answered, and then nobody would have asked for it.
type Store interface {
	Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error)
	Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error)
	Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error)
	Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error)
	Get(ctx context.Context, req lease.GetRequest) (lease.Result, error)
}

// Admin is what operators need of a store. Clients evict and retire only at endpoints whose
// store is one.
type Admin interface {
	Evict(ctx context.Context, req lease.EvictRequest) (lease.Result, error)
	Retire(ctx context.Context, req lease.RetireRequest) ([]lease.Outcome, error)
}

// Endpoint is a store with the name under which it is recorded.
type Endpoint struct {
	// Node is the node that is asked, "" if it can be any.
	Node  string
	Store Store
}

// admits reports whether the endpoint can be asked for something of that kind.
func (e Endpoint) admits(kind history.Kind) bool {
	_, isAdmin := e.Store.(Admin)
	return isAdmin || !kind.Operates()
}

// OpSink takes operations down: a [history.Recorder].
type OpSink interface {
	NextID() int
	AddOp(op history.Op)
}

// asker asks for operations and takes them down.
type asker struct {
	now     func() time.Duration
	timeout time.Duration
	sink    OpSink
}

// ask sends op to a store, in one call that may take the asker's timeout, and returns
// it with what came of it. An operation that is out when ctx ends is waited for: what
// was given up has no known outcome, and would tell less.
func (a asker) ask(ctx context.Context, to Endpoint, op history.Op) history.Op {
	return a.askWithin(context.WithoutCancel(ctx), to, op)
}

// askWithin is ask, except that it gives the operation up when ctx ends.
func (a asker) askWithin(ctx context.Context, to Endpoint, op history.Op) history.Op {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	op.ID, op.Node, op.Tries = a.sink.NextID(), to.Node, 1
	op.Call = a.now()
	result, err := send(ctx, to.Store, op)
	op.Return = a.now()
	settle(&op, result, err)
	a.sink.AddOp(op)
	return op
}

func send(ctx context.Context, store Store, op history.Op) (lease.Result, error) {
	switch op.Kind {
	case history.Acquire:
		return store.Acquire(ctx, lease.AcquireRequest{Key: op.Key, Owner: op.Owner, TTL: op.TTL, RequestID: op.RequestID})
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

// settle notes in op how it ended.
func settle(op *history.Op, result lease.Result, err error) {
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
		op.Outcome, op.Record, op.Changed = history.OK, result.Record, result.Changed
		op.Now, op.Remaining = lease.InstantFromMillis(result.Now.Millis()), result.Remaining
		return
	case reads: // it has changed nothing, whatever it is
		op.Outcome = history.Unavailable
	case errors.Is(err, lease.ErrOutcomeUnknown):
		op.Outcome = history.Unknown
	case errors.Is(err, lease.ErrUnavailable):
		op.Outcome = history.Unavailable
	case errors.As(err, &held):
		op.Outcome, op.Record, op.Remaining = history.Held, held.Record, held.Remaining
	case errors.As(err, &lost):
		op.Outcome, op.Record, op.Remaining = history.Lost, lost.Record, lost.Remaining
	case errors.As(err, &invalid):
		op.Outcome = history.Invalid
	case errors.As(err, &exhausted) && exhausted.Key == "" && op.Kind != history.Acquire: // the node is overloaded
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
