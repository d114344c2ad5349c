package faulty

import (
	"context"
	"slices"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// constantEpoch is the bug that epochs never increase: clients see every grant as epoch 1. The real state
// machine still counts epochs, so the bug translates them in both directions.
type constantEpoch struct{ honest }

func newConstantEpoch(h honest) (api.Consensus, api.State) {
	return constantEpoch{h}, constantHistory{rewritten{h.state, atEpochOne}}
}

// atEpochOne lowers a record's epochs to 1. An epoch of 0, which means none, stays 0.
func atEpochOne(r lease.Record) lease.Record {
	r.Epoch = min(r.Epoch, 1)
	r.ForgottenAtEpoch = min(r.ForgottenAtEpoch, 1)
	return r
}

// constantHistory also reports epoch 1 in the history.
type constantHistory struct{ rewritten }

func (c constantHistory) History(q query.History) (query.HistoryView, error) {
	view, err := c.State.History(q)
	for i := range view.Entries {
		view.Entries[i].Epoch = min(view.Entries[i].Epoch, 1)
	}
	return view, err
}

// Propose replaces epoch 1 in requests with the key's real epoch, so that renewals and releases still
// succeed, and hides the real epoch in the outcomes.
func (c constantEpoch) Propose(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
	mutations = slices.Clone(mutations)
	for i := range mutations {
		if m := &mutations[i]; m.Epoch == 1 {
			if view, err := c.state.Get(m.Key); err == nil {
				m.Epoch = max(1, view.Record.Epoch)
			}
		}
	}
	outcomes, err := c.Consensus.Propose(ctx, mutations)
	rewriteOutcomes(outcomes, atEpochOne)
	return outcomes, err
}

// renewsForAnyone treats every renewal as the current owner's.
type renewsForAnyone struct{ honest }

func newRenewsForAnyone(h honest) (api.Consensus, api.State) { return renewsForAnyone{h}, h.state }

func (r renewsForAnyone) Propose(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
	mutations = slices.Clone(mutations)
	for i := range mutations {
		m := &mutations[i]
		if m.Op != lease.OpRenew {
			continue
		}
		if view, err := r.state.Get(m.Key); err == nil && view.Record.Epoch > 0 {
			m.Owner = view.Record.Owner
			m.Epoch = view.Record.Epoch
		}
	}
	return r.Consensus.Propose(ctx, mutations)
}
