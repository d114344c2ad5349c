package faulty

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// earlyAck acknowledges an acquire with a predicted result before it commits. Other requests for
// the key wait, so the bug shows only if the node is killed or partitioned in between.
type earlyAck struct {
	honest
	mu      sync.Mutex
	pending map[string]chan struct{} // by key; closed when the real acquire has succeeded or failed
}

func newEarlyAck(h honest) (api.Consensus, api.State) {
	return &earlyAck{honest: h, pending: map[string]chan struct{}{}}, h.state
}

// decisionTimeout limits the background proposal.
const decisionTimeout = 30 * time.Second

func (e *earlyAck) Propose(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
	if len(mutations) == 1 && mutations[0].Op == lease.OpAcquire {
		result, ok := e.grantEarly(mutations[0])
		if ok {
			return []protocol.Outcome{{Result: result}}, nil
		}
	}
	for _, m := range mutations {
		if !e.await(ctx, m.Key) {
			break // Propose reports the context's error
		}
	}
	return e.Consensus.Propose(ctx, mutations)
}

// grantEarly proposes the acquire m in the background, and returns the result that it will probably have. It
// does nothing and returns false unless this node leads, and the key is free and has no pending grant.
func (e *earlyAck) grantEarly(m protocol.Mutation) (lease.Result, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	now, leads := e.Reading() // of the cluster clock
	view, err := e.state.Get(m.Key)
	free := err == nil && view.Record.ExpiredAt(now)
	if e.pending[m.Key] != nil || !leads || !free {
		return lease.Result{}, false
	}
	decided := make(chan struct{})
	e.pending[m.Key] = decided
	go e.commitPending(m, decided) // returns on shutdown or timeout
	r := view.Record
	r.Epoch++
	r.Owner = m.Owner
	r.LeaseUntil = now.Add(m.TTL)
	r.Attributes = m.Attributes
	return lease.Result{Record: r, Now: now, Remaining: m.TTL, Changed: true}, true
}

// commitPending proposes an acquire that grantEarly has acknowledged, and then lets the waiting requests
// continue.
func (e *earlyAck) commitPending(m protocol.Mutation, decided chan struct{}) {
	ctx, cancel := context.WithTimeout(context.Background(), decisionTimeout)
	defer cancel()
	_, _ = e.Consensus.Propose(ctx, []protocol.Mutation{m}) // already acknowledged
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.pending, m.Key)
	close(decided)
}

// await waits for the pending grant of key, if there is one. It returns false if ctx ends first.
func (e *earlyAck) await(ctx context.Context, key string) bool {
	e.mu.Lock()
	decided := e.pending[key]
	e.mu.Unlock()
	if decided == nil {
		return true
	}
	select {
	case <-decided:
		return true
	case <-ctx.Done():
		return false
	}
}
