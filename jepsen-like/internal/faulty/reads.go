package faulty

import (
	"context"
	"sync"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file has the bugs that leave a node's state correct, but report it wrongly.

// staleReads makes every node serve reads as if it were the leader. Followers still reject
// mutations.
type staleReads struct{ honest }

func newStaleReads(h honest) (api.Consensus, api.State) {
	return staleReads{h}, &lagging{State: h.state}
}

// IsLeader returns true on any node that has a state to read, which it has once it knows its cluster's ID.
func (s staleReads) IsLeader() bool { return s.ClusterID() != "" }

func (s staleReads) ConfirmLeadership(context.Context) error { return nil }

// Reading returns the cluster clock from the local state. Normally only the leader can read that clock.
func (s staleReads) Reading() (lease.Instant, bool) {
	now, _ := s.state.Clock()
	return now, true
}

// lagging is a state in which Get returns what the previous Get of that key should have returned. staleReads
// needs it because a healthy follower lags too briefly for a short test to notice.
type lagging struct {
	api.State
	views sync.Map // the latest correct query.View of each key
}

func (l *lagging) Get(key string) (query.View, error) {
	view, err := l.State.Get(key)
	if err != nil {
		return view, err
	}
	previous, _ := l.views.Swap(key, view)
	if stale, ok := previous.(query.View); ok {
		return stale, nil
	}
	return view, nil
}

// hideDigests reports no digests. Those are hashes of the state, which nodes compare to detect that they have
// diverged.
type hideDigests struct{ api.State }

func newHideDigests(h honest) (api.Consensus, api.State) { return h, hideDigests{h.state} }

func (hideDigests) Digests() []query.Digest { return nil }

// rewritten is a state that returns altered records.
type rewritten struct {
	api.State
	rewrite func(lease.Record) lease.Record
}

func (r rewritten) Get(key string) (query.View, error) {
	view, err := r.State.Get(key)
	view.Record = r.rewrite(view.Record)
	return view, err
}

func (r rewritten) List(q query.List) (query.ListView, error) {
	view, err := r.State.List(q)
	for i := range view.Records {
		view.Records[i] = r.rewrite(view.Records[i])
	}
	return view, err
}

// rewriteOutcomes alters the records of outcomes.
func rewriteOutcomes(outcomes []protocol.Outcome, rewrite func(lease.Record) lease.Record) {
	for i := range outcomes {
		o := &outcomes[i]
		switch rejection := o.Err.(type) { //nolint:errorlint // the state machine's own, not wrapped
		case nil:
			o.Result.Record = rewrite(o.Result.Record)
		case *lease.HeldError:
			o.Err = &lease.HeldError{Record: rewrite(rejection.Record), Remaining: rejection.Remaining}
		case *lease.LostError:
			o.Err = &lease.LostError{Record: rewrite(rejection.Record), Remaining: rejection.Remaining}
		}
	}
}

// floorBack loses a key's floor, ForgottenAtEpoch, which tells owners that the data written up to that epoch
// is erased. The floor must never decrease. With this bug, it is reported as 0 once the key has a later
// epoch.
type floorBack struct{ honest }

func newFloorBack(h honest) (api.Consensus, api.State) {
	return floorBack{h}, rewritten{h.state, withoutOldFloor}
}

func withoutOldFloor(r lease.Record) lease.Record {
	if r.ForgottenAtEpoch < r.Epoch {
		r.ForgottenAtEpoch = 0
	}
	return r
}

func (f floorBack) Propose(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
	outcomes, err := f.Consensus.Propose(ctx, mutations)
	rewriteOutcomes(outcomes, withoutOldFloor)
	return outcomes, err
}
