package faulty

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/lease"
)

// earlyAck acknowledges an acquire with a predicted result before it commits. Other requests for
// the key wait, so the bug shows only if the node is killed or partitioned in between.
type earlyAck struct {
	honest
	mu      sync.Mutex
	pending map[string]chan struct{} // by key; closed when the grant is decided
}

func newEarlyAck(h honest) (api.Consensus, api.State) {
	return &earlyAck{honest: h, pending: map[string]chan struct{}{}}, h.state
}

// decisionTimeout limits the background proposal.
const decisionTimeout = 30 * time.Second

func (e *earlyAck) Propose(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
	if len(mutations) == 1 && mutations[0].Op == lease.OpAcquire {
		if result, ok := e.predict(mutations[0]); ok {
			return []lease.Outcome{{Result: result}}, nil
		}
	}
	for _, m := range mutations {
		if !e.await(ctx, m.Key) {
			break // Propose reports the context's error
		}
	}
	return e.Consensus.Propose(ctx, mutations)
}

// predict predicts the result of acquiring a free key with no pending grant, and proposes it in
// the background.
func (e *earlyAck) predict(m lease.Mutation) (lease.Result, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	now, leads := e.Reading()
	view, err := e.state.Get(m.Key)
	free := err == nil && view.Record.ExpiredAt(now)
	if e.pending[m.Key] != nil || !leads || !free {
		return lease.Result{}, false
	}
	decided := make(chan struct{})
	e.pending[m.Key] = decided
	go e.propose(m, decided) // returns on shutdown or timeout
	r := view.Record
	r.Epoch++
	r.Owner = m.Owner
	r.LeaseUntil = now.Add(m.TTL)
	r.Attributes = m.Attributes
	return lease.Result{Record: r, Now: now, Remaining: m.TTL, Changed: true}, true
}

func (e *earlyAck) propose(m lease.Mutation, decided chan struct{}) {
	ctx, cancel := context.WithTimeout(context.Background(), decisionTimeout)
	defer cancel()
	_, _ = e.Consensus.Propose(ctx, []lease.Mutation{m}) // already acknowledged
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.pending, m.Key)
	close(decided)
}

// await waits until no grant of key is pending.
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
