package sim

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/leasenode/leasenode/admin/inspect"
	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// This file has the checks that end a run. The nodes must catch up, have the same state as the model, and
// keep that state through a restart. The model (model.go) applies the committed log on its own, so it has the
// state that the nodes should have.

// pollInterval is the time between two attempts of [eventually].
const pollInterval = 200 * time.Millisecond

// eventually retries until attempt succeeds, or returns its last error after recoveryTimeout.
func eventually(attempt func(context.Context) error) error {
	deadline := time.Now().Add(recoveryTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), recoveryTimeout)
		err := attempt(ctx)
		cancel()
		if err == nil || time.Now().After(deadline) {
			return err
		}
		time.Sleep(pollInterval)
	}
}

// finalChecks ends every run, after faults and load have stopped. It returns at the first failure,
// since each check needs a cluster that has passed the previous ones.
func (r *runner) finalChecks(watchers *workload.Watchers) {
	settled := r.settleCluster()
	// Package check needs the final state, even that of a cluster that is stuck.
	recorded := r.recordCheck(eventWrongState, r.recordFinalState(watchers))
	if !settled || !recorded {
		return
	}
	for _, check := range r.stateChecks() {
		passed := r.recordCheck(check.failureEvent, check.run())
		if !passed {
			return
		}
	}
}

// settleCluster waits until the nodes have caught up. If they do not, it records a violation, and returns false.
func (r *runner) settleCluster() bool {
	// The load may have left the setting max-keys low. The leader would then delete unused keys during the checks.
	wasReset := r.recordCheck(eventStuck, eventually(r.resetMaxKeys))
	if !wasReset {
		return false
	}
	return r.recordCheck(eventStuck, eventually(r.caughtUp))
}

// stateCheck is a check of a cluster that has settled.
type stateCheck struct {
	failureEvent string // the violation that is recorded if run fails
	run          func() error
}

func (r *runner) stateChecks() []stateCheck {
	checks := []stateCheck{{eventWrongState, r.compareNodes}}
	if r.profile.has(featureIdle) { // the run tests the deletion of unused keys
		checks = append(checks, stateCheck{eventWrongIdle, r.retireOldest}, stateCheck{eventWrongIdle, r.retireIdle})
	}
	return append(checks, stateCheck{eventFailedRestart, r.restartAll}, stateCheck{eventFailedBackup, r.restoreBackup})
}

// caughtUp advances the model to the end of the committed log. It returns an error unless, a moment later,
// every node has applied as much, and lists all nodes as voters.
func (r *runner) caughtUp(ctx context.Context) error {
	// A node that a fault removed from the cluster exits when it learns of that, which may be only now.
	r.cluster.StartAll()
	if err := r.model.advance(ctx); err != nil {
		return err
	}
	time.Sleep(pollInterval) // followers learn the commit index
	for _, m := range r.cluster.machines {
		b := m.backend()
		if b == nil {
			return fmt.Errorf("%s has not started", m.config.ID)
		}
		if applied := b.AppliedIndex(); applied < r.model.applied.index {
			return fmt.Errorf("%s has applied index %d of %d", m.config.ID, applied, r.model.applied.index)
		}
		all := b.Members()
		hasNonVoter := slices.ContainsFunc(all, func(m api.Member) bool { return m.Role != api.RoleVoter })
		if len(all) != r.cluster.Nodes() || hasNonVoter {
			return fmt.Errorf("%s has the members %v", m.config.ID, all)
		}
	}
	return nil
}

// recordFinalState adds the model's records and their history to the run's history, for package check. It
// stops the watchers, the clients that follow all changes, once they have seen the last change.
func (r *runner) recordFinalState(watchers *workload.Watchers) error {
	final, err := r.model.contents()
	if err != nil {
		return err
	}
	r.recorder.SetRecords(final.records)
	r.recorder.SetStored(final.history)
	var last uint64
	for _, e := range final.history {
		last = max(last, e.Index)
	}
	ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
	defer cancel()
	r.recordDigests(ctx)
	watchers.Finish(ctx, last)
	return nil
}

// compareNodes reads the whole state of each node through the API, and compares it with the model.
// It retries if the state changes meanwhile, but never because of a difference.
func (r *runner) compareNodes() error {
	var want contents
	var got []contents
	err := eventually(func(ctx context.Context) (err error) {
		want, got, err = r.readStableState(ctx)
		return err
	})
	if err != nil {
		return err
	}

	for i := range got {
		if err := r.model.compare(got[i], want); err != nil {
			return fmt.Errorf("%s diverged from the model: %w", nodeName(i), err)
		}

		// compare allows a node to have deleted old history, but all nodes must have deleted the same amount.
		if len(got[i].history) != len(got[0].history) {
			return fmt.Errorf("%s has %d history entries, and n1 has %d",
				nodeName(i), len(got[i].history), len(got[0].history))
		}
	}
	return nil
}

// readStableState returns the state of the model, and that of each node. It fails if the state changes meanwhile,
// because they could not be compared then.
func (r *runner) readStableState(ctx context.Context) (model contents, nodes []contents, err error) {
	if err := r.caughtUp(ctx); err != nil {
		return contents{}, nil, err
	}
	model, err = r.model.contents()
	if err != nil {
		return contents{}, nil, err
	}
	nodes, err = r.readNodes(ctx)
	if err != nil {
		return contents{}, nil, err
	}

	if err := r.model.advance(ctx); err != nil {
		return contents{}, nil, err
	}
	after, err := r.model.contents()
	if err != nil {
		return contents{}, nil, err
	}
	if !reflect.DeepEqual(after, model) {
		return contents{}, nil, errors.New("the state changes without clients")
	}
	return model, nodes, nil
}

// readNodes returns the state of each node. It uses stale reads, which a node serves from its own state
// instead of asking the leader.
func (r *runner) readNodes(ctx context.Context) (all []contents, err error) {
	all = make([]contents, len(r.nodeClients))
	for i, c := range r.nodeClients {
		all[i].records, err = listAll(ctx, c, lease.ListRequest{Consistency: lease.Stale})
		if err != nil {
			return nil, err
		}
		all[i].history, err = historyAll(ctx, c, lease.HistoryRequest{Consistency: lease.Stale})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// restartAll stops or kills all nodes, verifies the files of one, and starts them again.
func (r *runner) restartAll() error {
	c := r.cluster
	random := newRandom(r.seed, "restart")
	for i := range c.machines {
		stop := oneOf(random, c.Kill, c.Terminate)
		if err := stop(i); err != nil {
			return err
		}
	}

	err := eventually(func(context.Context) error {
		if i := slices.IndexFunc(c.machines, func(m *machine) bool { return m.running() != nil }); i >= 0 {
			return fmt.Errorf("%s did not stop", nodeName(i))
		}
		return nil
	})
	if err != nil {
		return err
	}

	result, err := inspect.Dirs(context.Background(), []string{oneOf(random, c.machines...).dir})
	if err != nil {
		return err
	}
	if result.HasCorruption() {
		return fmt.Errorf("the files of a stopped node are corrupt: %+v", result.Problems)
	}
	c.StartAll()
	return r.compareNodes()
}
