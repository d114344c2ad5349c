package raftnet

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// supports returns a [*lease.NotSupportedError] if the cluster does not write the entries yet that
// operators need, to do what.
func (n *Node) supports(what string) error {
	settings, ok := n.cfg.FSM.Settings()
	if !ok || settings.EntryVersion >= fsm.AdminVersion {
		return nil
	}
	err := &lease.NotSupportedError{What: what}
	if n.cfg.Members != nil {
		err.Members = n.cfg.Members.Outdated(fsm.AdminVersion)
	}
	return err
}

// Restore commits one step of a restore from a backup, as [fsm.EncodeRestoreStep] has encoded it.
// A step can be repeated after an unknown outcome. Errors: [*lease.InvalidError],
// [*lease.RestoreError], [*lease.NotSupportedError], and those of [Node.Propose].
func (n *Node) Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error) {
	if _, err := fsm.DecodeRestoreStep(step); err != nil { // it would stop every node
		return lease.RestoreProgress{}, err
	}
	l := n.current()
	if l == nil {
		return lease.RestoreProgress{}, n.notLeader()
	}
	if err := n.supports("a restore from a backup"); err != nil {
		return lease.RestoreProgress{}, err
	}
	stamp := fsm.Stamp{Reading: l.reading(n.cfg.Clock.Monotonic()), Term: l.term, Wall: n.cfg.Clock.Wall()}
	future := n.applyEntry(fsm.EncodeRestore(stamp, step))
	if err := n.await(ctx, future); err != nil {
		return lease.RestoreProgress{}, classifyError(err, future)
	}
	switch response := future.Response().(type) {
	case lease.RestoreProgress:
		return response, nil
	case *lease.RestoreError:
		return lease.RestoreProgress{}, response
	case *fsm.TermError: // nothing was done
		wakeup.Signal(n.reopenTerm)
		return lease.RestoreProgress{}, fmt.Errorf("%w: %w", lease.ErrUnavailable, response)
	default:
		return lease.RestoreProgress{}, fmt.Errorf("%w: the state machine returned %v", lease.ErrOutcomeUnknown, response)
	}
}
