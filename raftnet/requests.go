package raftnet

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file has the methods with which the API server passes requests to a [Node]. Most of them check the
// request, and hand it to one of the node's components.

// Propose commits mutations, which the caller has validated, and returns their outcomes in order.
// They may be split across log entries. An error means that none was applied: this node is not the
// leader ([lease.ErrUnavailable]), it is overloaded or its queue is full ([*lease.ExhaustedError]),
// or a member does not support them ([*lease.NotSupportedError]).
//
// Renewals and session operations have priority. So do releases that are sent with a session's renewal. Clients take
// turns; [flow.With] puts the client's name into ctx.
//
// When ctx is done, mutations that are not yet in an entry are dropped. Those that are in an entry may still be
// committed, so their outcome is [lease.ErrOutcomeUnknown].
func (n *Node) Propose(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
	bodies := make([][]byte, len(mutations))
	for i, m := range mutations {
		if i == 0 || m.Op != mutations[i-1].Op { // one check covers a run of the same operation
			if err := n.supports(m.Op.String(), fsm.OperationVersion(m.Op)); err != nil {
				return nil, err
			}
		}
		if m.Op == lease.OpAcquire { // an overloaded cluster accepts no additional leases
			if err := n.admission.admit(ctx, m.Key); err != nil {
				return nil, err
			}
		}
		bodies[i] = fsm.EncodeMutation(m)
	}

	c := newCall(ctx, bodies) // the unit that the proposer queues, with one item per mutation
	for i := range mutations {
		c.items[i].mutation = &mutations[i]
	}

	if len(mutations) > 0 {
		n.classify(c, mutations) // gives renewals their priority
	}
	requests, recurring := weigh(mutations)
	n.load.count(ctx, requests, recurring)
	outcomes, err := n.proposer.propose(ctx, c)
	if refused := refusedAttachments(mutations, outcomes); refused > 0 {
		n.load.count(ctx, 0, refused) // they recur after all
	}
	return outcomes, err
}

// ReleaseTo commits the release m. In the same entry, it grants the key to the owner named recipient, ahead of other
// waiters. If recipient is not waiting for the key, it releases nothing, and returns a [*lease.NotWaitingError].
// Otherwise it returns what [Node.Propose] does for one mutation.
func (n *Node) ReleaseTo(ctx context.Context, m protocol.Mutation, recipient string) (lease.Result, error) {
	c := newCall(ctx, [][]byte{fsm.EncodeMutation(m)})
	c.items[0].mutation = &m
	c.items[0].to = recipient
	outcomes, err := n.proposer.propose(ctx, c)
	if err != nil {
		return lease.Result{}, err
	}
	return outcomes[0].Result, outcomes[0].Err
}

// Tick commits an entry with the leader's clock and no mutation.
func (n *Node) Tick(ctx context.Context) error {
	n.load.probe() // a leader can be short of CPU without any renewals
	return n.proposer.tick(ctx)
}

// ConfirmLeadership verifies that this node was the leader at some point after the call began: a quorum has responded,
// in this node's term, to requests sent since then. Every mutation acknowledged before the call is then applied
// locally, so a local read is linearizable (ReadIndex). It returns [lease.ErrUnavailable] if this node is not the
// leader or ctx is done first.
//
// One round of heartbeats serves all calls that are waiting when it starts.
func (n *Node) ConfirmLeadership(ctx context.Context) error {
	n.CountRequest(ctx)
	return n.reads.confirm(ctx)
}

// CountRequest records a request of the client in ctx that renews nothing. Admission control blames renewals only for
// their share of all requests, so call it for those that reach no other method, such as stale reads. It does not block.
func (n *Node) CountRequest(ctx context.Context) { n.load.count(ctx, 1, 0) }

// ChangeMember applies a membership change on the leader and returns once it is committed. It is
// idempotent. Errors:
//
//   - [lease.ErrUnavailable]: a retry may succeed, for example after this node stepped down in
//     order to be removed.
//   - [lease.ErrOutcomeUnknown]: the change may still take effect, or was partly applied.
//   - [*lease.MemberError]: a precondition is not met.
func (n *Node) ChangeMember(ctx context.Context, c lease.MemberChange) error {
	return n.membership.change(ctx, c)
}

// ChangeSettings changes the named cluster settings on the leader and returns the resulting
// settings. It returns a [*lease.InvalidError] for an invalid name or value. It is safe to retry
// after an unknown outcome.
func (n *Node) ChangeSettings(ctx context.Context, changes map[string]uint64) (fsm.Settings, error) {
	if !n.IsLeader() {
		return fsm.Settings{}, n.notLeader()
	}
	current, _ := n.cfg.FSM.Settings()
	changed, err := current.With(changes)
	if err != nil {
		return fsm.Settings{}, err
	}
	if changed.EntryVersion != current.EntryVersion { // the version of the log's format
		return fsm.Settings{}, &lease.InvalidError{
			Field:   "entry-version",
			Problem: "cannot be set",
			Limit:   "raised automatically once all members support a newer version",
		}
	}

	for name := range changes {
		if err := n.supports("the setting "+name, fsm.SettingVersion(name)); err != nil {
			return fsm.Settings{}, err
		}
	}
	return n.applyChanges(ctx, changes)
}

// Restore commits one step of a backup restore, encoded by [fsm.EncodeRestoreStep]. A step is safe
// to retry after an unknown outcome. It returns [*lease.InvalidError], [*lease.RestoreError],
// [*lease.NotSupportedError] or an error of [Node.Propose].
func (n *Node) Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error) {
	decoded, err := fsm.DecodeRestoreStep(step)
	if err != nil {
		return lease.RestoreProgress{}, err
	}

	l := n.openedTerm() // nil unless this node is the leader, and ready to serve in its term
	if l == nil {
		return lease.RestoreProgress{}, n.notLeader()
	}
	if decoded.Begin != nil {
		if err := n.supports("restoring this backup", decoded.Begin.Settings.EntryVersion); err != nil {
			return lease.RestoreProgress{}, err
		}
	}

	// The entry is "stamped" with the leader's reading of the cluster clock, and with the term of that reading.
	stamp := fsm.Stamp{Reading: l.reading(n.cfg.Clock.Monotonic()), Term: l.term, Wall: n.cfg.Clock.Wall()}
	future, err := n.applyEntry(fsm.EncodeRestore(stamp, step))
	if err != nil {
		return lease.RestoreProgress{}, err
	}
	if err := n.await(ctx, future); err != nil {
		return lease.RestoreProgress{}, classifyError(err, future)
	}

	switch response := future.Response().(type) {
	case lease.RestoreProgress:
		return response, nil
	case *lease.RestoreError:
		return lease.RestoreProgress{}, response
	case *fsm.TermError: // the term changed after the entry was stamped, so nothing was done
		wakeup.Signal(n.reopenTerm) // makes leadershipLoop check whether it must prepare a new term
		return lease.RestoreProgress{}, fmt.Errorf("%w: %w", lease.ErrUnavailable, response)
	default:
		return lease.RestoreProgress{}, fmt.Errorf("%w: the state machine returned %v",
			lease.ErrOutcomeUnknown, response)
	}
}
