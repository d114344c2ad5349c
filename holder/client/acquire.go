package client

import (
	"context"
	"crypto/rand"
	"errors"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Acquire implements [lease.Store]. All attempts share the request's ID, or a random one if it has
// none. The cluster grants a key at most once per ID.
//
// Suppose that the response to a grant is lost, and that the lease ends before a retry finds it. The
// ID is then used up, although the caller never saw the lease. If Acquire chose the ID, it starts
// over with a new one. If the caller did, the error has the code [lease.CodeLost].
//
// With a Wait, the call queues for a held key. After a leader change, it rejoins the queue at a position based on the
// time it has waited.
//
// A context deadline shortens the wait, so the outcome is known as long as the cluster responds. If ctx is canceled
// instead, the error is [lease.ErrOutcomeUnknown]. A lease that is granted at that moment is released by the cluster,
// or expires.
func (c *Client) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	a := acquireCall{req: req, generatedID: req.RequestID == ""}
	if a.generatedID {
		a.req.RequestID = rand.Text()
	}
	if req.Wait != 0 {
		return c.acquireWaiting(ctx, a)
	}
	return c.acquire(ctx, a)
}

// acquireCall is an acquire and the state of its request ID.
type acquireCall struct {
	req         lease.AcquireRequest
	generatedID bool  // the request ID was generated here and can be replaced
	unknownErr  error // error of an attempt that may have been granted, or nil
}

// acquire is Acquire without a wait. mutate does the ordinary retries. The loop here repeats only if a generated
// request ID is used up:
//
//  1. An attempt is granted, but its response is lost.
//  2. The lease expires.
//  3. A retry with the same request ID is rejected with CodeLost, and so would every further one be.
func (c *Client) acquire(ctx context.Context, a acquireCall) (lease.Result, error) {
	message, err := wire.AcquireToProto(a.req)
	if err != nil {
		return lease.Result{}, err
	}

	r := &rpc[*leasepb.Result]{
		operation:  operationOf(lease.OpAcquire, a.req.Key),
		onAttempt:  a.req.OnAttempt,
		unknownErr: a.unknownErr,
		do:         method(service.Acquire, message),
		clock:      a.req.Clock,
	}
	var unknownErrOfOldID error
	for {
		result, err := mutate(ctx, c, r)
		if err == nil {
			c.conns.stand()
		}

		// Each lost response stores a new error in r.unknownErr. One that was lost under an old ID does not count.
		responseWasLost := !errors.Is(unknownErrOfOldID, r.unknownErr)
		idIsUsedUp := responseWasLost && lease.CodeOf(err) == lease.CodeLost
		if !idIsUsedUp || !a.generatedID {
			return result, err
		}
		message.RequestId = rand.Text()
		unknownErrOfOldID = r.unknownErr
		ctx = retry.For(ctx, retry.Recovery)
	}
}
