package faulty

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file has two bugs that grant a key while it is held. The real state machine never does that, so both
// secretly release the current lease first.

// steal releases a lease on its owner's behalf and grants it to the requester.
func (h honest) steal(ctx context.Context, held lease.Record, request protocol.Mutation) protocol.Outcome {
	request.RequestID = "" // with a known ID, the cluster would take the request for a retry
	outcomes, err := h.Consensus.Propose(ctx, []protocol.Mutation{
		{Op: lease.OpRelease, Key: held.Key, Owner: held.Owner, Epoch: held.Epoch}, request,
	})
	if err != nil {
		return protocol.Outcome{Err: err}
	}
	return outcomes[1] // of request
}

// One in stealEvery rejections becomes a grant.
const stealEvery = 5

// doubleGrant occasionally grants a held key.
type doubleGrant struct {
	honest
	rejections atomic.Uint64
}

func newDoubleGrant(h honest) (api.Consensus, api.State) { return &doubleGrant{honest: h}, h.state }

func (d *doubleGrant) Propose(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
	outcomes, err := d.Consensus.Propose(ctx, mutations)
	for i := range outcomes {
		held, ok := errors.AsType[*lease.HeldError](outcomes[i].Err)
		if !ok || held.Record.Owner == mutations[i].Owner {
			continue
		}
		rejections := d.rejections.Add(1)
		if rejections%stealEvery == 0 {
			outcomes[i] = d.steal(ctx, held.Record, mutations[i])
		}
	}
	return outcomes, err
}

// Wait applies the same bug to an acquire that waits in line for a held key.
func (d *doubleGrant) Wait(ctx context.Context, poll protocol.Poll) (lease.Result, error) {
	result, err := d.Consensus.Wait(ctx, poll)
	held, ok := errors.AsType[*lease.HeldError](err)
	if !ok || held.Record.Owner == poll.Mutation.Owner {
		return result, err
	}
	rejections := d.rejections.Add(1)
	if rejections%stealEvery != 0 {
		return result, err
	}
	o := d.steal(ctx, held.Record, poll.Mutation)
	return o.Result, o.Err
}

// forgetsRequests breaks retries. A client retries an acquire with the same request ID, and should get the
// same grant again. With this bug, the first lease ends, and the retry gets a new epoch.
type forgetsRequests struct {
	honest
	mu   sync.Mutex
	seen map[string]bool // request ids of acquires that were granted
}

func newForgetsRequests(h honest) (api.Consensus, api.State) {
	return &forgetsRequests{honest: h, seen: map[string]bool{}}, h.state
}

func (f *forgetsRequests) Propose(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
	outcomes, err := f.Consensus.Propose(ctx, mutations)
	for i := range outcomes {
		m, o := mutations[i], outcomes[i]
		if m.Op != lease.OpAcquire || m.RequestID == "" || o.Err != nil {
			continue
		}
		retried := f.remember(m.RequestID)
		if retried && !o.Result.Changed { // the state machine has returned the earlier grant
			outcomes[i] = f.steal(ctx, o.Result.Record, m)
		}
	}
	return outcomes, err
}

// remember notes a request id, and reports whether it was known.
func (f *forgetsRequests) remember(id string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	known := f.seen[id]
	f.seen[id] = true
	return known
}
