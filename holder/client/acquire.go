package client

import (
	"context"
	"crypto/rand"
	"errors"

	"github.com/leasenode/leasenode/api/leasepb"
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
// A call with a Wait sends long polls on separate connections, so that they do not delay renewals.
// After a leader change, it rejoins the queue at a position based on the time it has waited. If ctx
// is canceled during the wait, the error is [lease.ErrOutcomeUnknown]; a lease granted at that
// moment is released by the cluster, or expires. A context deadline shortens the wait instead, so
// the outcome is known as long as the cluster responds.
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

// acquire is Acquire without a wait.
func (c *Client) acquire(ctx context.Context, a acquireCall) (lease.Result, error) {
	req := a.req
	p, err := wire.AcquireToProto(req)
	if err != nil {
		return lease.Result{}, err
	}

	r := &rpc[*leasepb.Result]{
		operation:  operationOf(lease.OpAcquire, req.Key),
		onAttempt:  req.OnAttempt,
		unknownErr: a.unknownErr,
		do:         method(service.Acquire, p),
		clock:      req.Clock,
	}
	var unknownOfOldIDs error // r.unknownErr when the request ID was last replaced
	for {
		result, err := mutate(ctx, c, r)

		// Whenever an attempt gets no response, mutate stores that attempt's error in r.unknownErr. So an attempt with
		// the current ID got none if the field has changed since the ID was chosen. errors.Is serves as an equality
		// test here, and is also true for two nils.
		missedResponse := !errors.Is(unknownOfOldIDs, r.unknownErr)
		// If the retry of such an attempt is answered with "lost", then the key was granted, and the lease has ended
		// before the caller saw it.
		missedGrant := missedResponse && lease.CodeOf(err) == lease.CodeLost
		if !missedGrant || !a.generatedID {
			return result, err
		}

		// The request ID cannot be granted again, so start over with a new one. r.do holds the pointer p, so the next
		// mutate sends the new ID.
		p.RequestId = rand.Text()
		unknownOfOldIDs = r.unknownErr
	}
}
